# Completion of redis-lock(1) in fish.

# __redis_lock_in <subcommand>...: it is one of these, and its command has not begun.
function __redis_lock_in
  set -l words (commandline -opc)
  contains -- "$words[2]" $argv; and not contains -- -- $words
end

# What completes the command behind --.
function __redis_lock_command
  set -l words (commandline -opc)
  set -l separator (contains -i -- -- $words); and contains -- $words[2] run once; or return
  set -e words[1..$separator]
  if string match -q -- '-*' "$words[1]"  # the name, which has a -- of its own
    test "$words[2]" = --; or return
    set -e words[1..2]
  end
  complete --do-complete=(string join ' ' -- (string escape -- $words) (commandline -ct))
end

function __redis_lock_option
  complete -c redis-lock -n "__redis_lock_in $argv[1]" $argv[2..]
end

complete -c redis-lock -f
complete -c redis-lock -a '(__redis_lock_command)'

set -l first 'test (count (commandline -opc)) = 1'
complete -c redis-lock -n $first -l help -d 'Print help'
complete -c redis-lock -n $first -l version -d 'Print the version'
complete -c redis-lock -n $first -a run -d 'Run a command while holding the lock'
complete -c redis-lock -n $first -a once -d 'Run a command once in a period'
complete -c redis-lock -n $first -a list -d 'List the locks that are held'
complete -c redis-lock -n $first -a show -d 'Show who holds a lock'
complete -c redis-lock -n $first -a reset -d 'Free a lock by force'

set -l all 'run once list show reset'
__redis_lock_option $all -l help -d 'Print help'
__redis_lock_option $all -l uri -xa 'redis:// rediss:// unix://' -d 'Address of Redis'
__redis_lock_option $all -l uri-file -rF -d 'File with the URI'
__redis_lock_option $all -l key-prefix -x -d 'Prefix of the keys of locks'
__redis_lock_option $all -l signal-prefix -x -d 'Prefix of the keys that wake waiters'

set -l running 'run once'
set -l durations '500ms 5s 30s 1m 5m 1h'
__redis_lock_option $running -s w -l wait -xa $durations -d 'Give up after this time'
__redis_lock_option $running -s n -l no-wait -d 'Do not wait'
__redis_lock_option $running -s E -l conflict-exit-code -x -d 'Exit status if another holder has the lock'
__redis_lock_option $running -l expire -xa $durations -d 'How long the lock stays held after a crash'
__redis_lock_option $running -l grace -xa $durations -d 'Time from SIGTERM to SIGKILL, and longest wait for the processes of a failed command'
__redis_lock_option $running -l single-child -d 'Pass signals to the command only'
__redis_lock_option $running -l fencing -d 'Take a fencing token'
__redis_lock_option $running -l fence-prefix -x -d 'Prefix of the key that counts the tokens'
__redis_lock_option $running -l hide-url -d 'Remove REDIS_URL from the environment'
__redis_lock_option $running -l verbose -d 'Report who holds the lock, outages of Redis, and why the command is skipped'
__redis_lock_option $running -a -- -d 'The command'
__redis_lock_option run -l at-least -xa $durations -d 'Keep the lock for at least this time'
__redis_lock_option run -l slots -x -d 'Number of commands that may run at the same time'
__redis_lock_option once -l every -xa '1h 12h 6d' -d 'How long to skip the command after a success'

__redis_lock_option 'list show' -l json -d 'Print JSON'
__redis_lock_option 'list show' -l waiters -d 'Count the waiters'
__redis_lock_option 'show reset' -l shared -d 'NAME refers to a SharedLock'
__redis_lock_option 'show reset' -l semaphore -d 'NAME refers to a Semaphore'
__redis_lock_option 'show reset' -l once -d 'NAME refers to the marker of a job'
__redis_lock_option reset -l yes -d 'Do not ask for confirmation'
__redis_lock_option reset -l all -d 'Free all locks'

functions -e __redis_lock_option
