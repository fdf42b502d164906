"""The server that imports a program's libraries once, and forks each task of `fedtrain run`."""
