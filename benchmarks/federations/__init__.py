"""Runs the same federations with fedtrain, Flower and FLARE, for the benchmarks `rounds`,
`speed` and `simulation`.

`tasks`         Defines the benchmark's tasks, which are federations, and their results.
`work`          Trains and evaluates, the same in all systems; `modules` has the models.
`ours`          Runs a task with `fedtrain run`; `script` is the participant's script.
`oncluster`     Runs a task with fedtrain on the development cluster.
`flower`        Runs a task with Flower; `flower_app` is the Flower app.
`flare`         Runs a task with FLARE; `flare_job` and `flare_client` are FLARE's scripts.
`fine_tuning`   Fine-tunes a language model with each of the three.
`environments`  Installs Flower and FLARE, and sets the environment variables of all processes.
`watching`      Limits the time of the benchmark's processes, and measures their memory.
"""
