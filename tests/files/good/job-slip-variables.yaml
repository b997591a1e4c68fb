name: a
command: echo $HOME
working_dir: $HOME/runs
output: /logs/${USER}.out
