"""The device and threads of each participant of `fedtrain run`.

`decision` chooses them from values, and `chooser` gathers those values, prints the result and
records it for the next run.
"""
