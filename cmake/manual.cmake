# redis_lock_install_manual(<component> <package> <source> <folder> <installed>)
#
# Installs the pages and the examples into share/doc/<package>, laid out as in the source tree. Each
# component has its own copy, because it can be installed alone, and two Debian packages cannot
# share a file.
#
# Links are adapted. <source> is the file or folder that the component installs elsewhere, as
# <installed> in CMAKE_INSTALL_<folder>. A link to any other file that is not installed becomes
# plain text. The adapted pages are in <build folder>/manual/<component>.

function(redis_lock_install_manual component package source folder installed)
  set(destination "${CMAKE_INSTALL_DATADIR}/doc/${package}")
  # The folders are named, because a recursive search would also find a build folder among them.
  set(patterns README.md CHANGELOG.md SECURITY.md docs/*.md docs/internals/*.md docs/diagrams/*.svg
    examples/*.md examples/*.cpp examples/*.hpp examples/*.sh examples/*.yml
    examples/cron/*.sh examples/cron/*.yml examples/systemd/*.service examples/systemd/*.timer)
  string(REGEX REPLACE "[[*?]" "[\\0]" literal_root "${PROJECT_SOURCE_DIR}")
  set(files "")
  foreach(pattern IN LISTS patterns)
    file(GLOB found CONFIGURE_DEPENDS RELATIVE "${PROJECT_SOURCE_DIR}" "${literal_root}/${pattern}")
    list(APPEND files ${found})
  endforeach()
  list(FILTER files EXCLUDE REGEX "/\\.")  # an editor's lock file may be a dangling link
  list(REMOVE_ITEM files examples/quickstart.sh)  # it needs a checkout

  foreach(file IN LISTS files)
    cmake_path(GET file PARENT_PATH parent)
    set(content "${PROJECT_SOURCE_DIR}/${file}")
    set(kind FILES)
    if(file MATCHES "\\.sh$")
      set(kind PROGRAMS)
    elseif(file MATCHES "\\.md$")
      # A relative link survives a move of the installed tree, but cannot cross from one root to another.
      if(IS_ABSOLUTE "${destination}" OR IS_ABSOLUTE "${CMAKE_INSTALL_${folder}}")
        set(new_place "${CMAKE_INSTALL_FULL_${folder}}/${installed}")
      else()
        file(RELATIVE_PATH new_place "/prefix/${destination}/${parent}" "/prefix/${CMAKE_INSTALL_${folder}}/${installed}")
      endif()
      set(content "${PROJECT_BINARY_DIR}/manual/${component}/${file}")
      _redis_lock_adapt_links("${file}" "${content}" "${files}" "${source}" "${new_place}")
    endif()
    install(${kind} "${content}" DESTINATION "${destination}/${parent}" COMPONENT ${component})
  endforeach()
endfunction()

# Writes a copy of <page> to <output>. Links to <kept_files> stay, and links to <moved> or to a file
# in it lead to <new_place>. <page>, <kept_files> and <moved> are relative to the source tree.
function(_redis_lock_adapt_links page output kept_files moved new_place)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${PROJECT_SOURCE_DIR}/${page}")
  file(READ "${PROJECT_SOURCE_DIR}/${page}" text)
  string(REPLACE " " "%20" new_place "${new_place}")
  cmake_path(GET page PARENT_PATH parent)

  string(REPLACE "](" "<link>" marked "${text}")  # a lone bracket would join the items of a list
  string(REGEX MATCHALL "<link>[A-Za-z0-9_./-]+" targets "${marked}")
  list(TRANSFORM targets REPLACE "<link>" "")
  list(REMOVE_DUPLICATES targets)
  foreach(target IN LISTS targets)
    cmake_path(APPEND parent "${target}" OUTPUT_VARIABLE file)
    cmake_path(NORMAL_PATH file)
    # What does not exist is no relative link, but a URL or the parameter of a lambda.
    if(file IN_LIST kept_files OR NOT EXISTS "${PROJECT_SOURCE_DIR}/${file}")
      continue()
    endif()
    if(file MATCHES "^${moved}(/.*)?$")
      string(REPLACE "](${target})" "](${new_place}${CMAKE_MATCH_1})" text "${text}")
    else()
      string(REPLACE "." "\\." pattern "${target}")
      string(REGEX REPLACE "\\[([^][]*)\\]\\(${pattern}(#[^)]*)?\\)" "\\1 (`${file}` in the source)" text "${text}")
    endif()
  endforeach()
  file(WRITE "${output}" "${text}")
endfunction()
