#!/usr/bin/env python3
"""Fails unless the compiler refuses each mistake, and names its remedy.

Usage: names_remedy.py <source> <compiler command>...

The source must compile without the macro MISTAKES. With it, each line from a comment "// refused:
<remedy>" to the next #endif must cause an error whose text or notes contain that remedy.
"""
import pathlib
import re
import subprocess
import sys

source = pathlib.Path(sys.argv[1])
command = [*sys.argv[2:], '-fsyntax-only', str(source)]
subprocess.run(command, check=True)
output = subprocess.run([*command, '-DMISTAKES'], stderr=subprocess.PIPE, text=True,
                        check=False).stderr

# g++ prints the stack of instantiations before its error, and clang++ after it.
start = r'^(?=\S.*: error: )' if 'required from' not in output else r'^(?=\S.*: In )'
messages = re.split(start, output, flags=re.MULTILINE)

remedy, missing, count = '', [], 0
for number, line in enumerate(source.read_text(encoding='utf-8').splitlines(), start=1):
    if '// refused: ' in line:
        remedy = line.split('// refused: ')[1]
    elif line.startswith('#endif'):
        remedy = ''
    elif remedy:
        count += 1
        if not any(f'{source.name}:{number}:' in each and remedy in each for each in messages):
            missing.append(f'line {number} is not refused with "{remedy}"')
if missing:
    print(output, *missing, sep='\n')
print(f'{count} mistakes, {len(missing)} of them without their remedy')
sys.exit(bool(missing) or count == 0)
