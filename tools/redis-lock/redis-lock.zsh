#compdef redis-lock
# Completion of redis-lock(1) in zsh.

_redis-lock() {
  local duration=':duration:(500ms 5s 30s 1m 5m 1h)' name='1:name of the lock: '
  local -a options=(
    '--help[print help]'
    '(--uri-file)--uri=[address of Redis]:URI:compadd -S "" redis\:// rediss\:// unix\://'
    '(--uri)--uri-file=[file with the URI]:file:_files'
    '--key-prefix=[prefix of the keys of locks]:prefix: '
    '--signal-prefix=[prefix of the keys that wake waiters]:prefix: '
  )
  local -a running=(
    '(-w --wait -n --no-wait)'{-w+,--wait=}"[give up after this time]$duration"
    '(-w --wait -n --no-wait)'{-n,--no-wait}'[do not wait]'
    '(-E --conflict-exit-code)'{-E+,--conflict-exit-code=}'[exit status if another holder has the lock]:status: '
    "--expire=[how long the lock stays held after a crash]$duration"
    "--grace=[time from SIGTERM to SIGKILL, and longest wait for the processes of a failed command]$duration"
    '--single-child[pass signals to the command only]'
    '--fencing[take a fencing token]'
    '--fence-prefix=[prefix of the key that counts the tokens]:prefix: '
    '--hide-url[remove REDIS_URL from the environment]'
    '--verbose[report who holds the lock, outages of Redis, and why the command is skipped]'
    "$name"
  )
  local -a printing=('--json[print JSON]' '--waiters[count the waiters]')
  local -a kinds=(
    '(--semaphore --once)--shared[NAME refers to a SharedLock]'
    '(--shared --once)--semaphore[NAME refers to a Semaphore]'
    '(--shared --semaphore)--once[NAME refers to the marker of a job]'
  )

  if ((CURRENT == 2)); then
    _arguments --help'[print help]' --version'[print the version]' '1:subcommand:((
      run\:"run a command while holding the lock" once\:"run a command once in a period" list\:"list the locks that are held"
      show\:"show who holds a lock" reset\:"free a lock by force"))'
    return
  fi
  shift words
  ((CURRENT--))
  local separator=${words[(i)--]}
  if [[ $words[1] == (run|once) ]] && ((separator < CURRENT)); then
    if ((separator + 1 < CURRENT)) && [[ $words[separator+1] == -* ]]; then  # the name, which has a -- of its own
      ((separator += 2, separator < CURRENT)) || return
    fi
    shift $separator words
    ((CURRENT -= separator))
    _normal
    return
  fi
  case $words[1] in
    run) options+=($running "--at-least=[keep the lock for at least this time]$duration" '--slots=[number of commands that may run at the same time]:number: ') ;;
    once) options+=($running '--every=[how long to skip the command after a success]:period:(1h 12h 6d)') ;;
    list) options+=($printing) ;;
    show) options+=($printing $kinds $name) ;;
    reset) options+=($kinds '--yes[do not ask for confirmation]' '--all[free all locks]' $name) ;;
  esac
  [[ $words[1] != (run|once) ]] || options+=('2:separator:(--)')
  _arguments $options
}

_redis-lock "$@"
