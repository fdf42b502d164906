"""`fedtrain run`: the operator on one machine, with processes for pods and folders for volumes.

`applied` checks the training's file as an API server would. `machine` makes the commands of a
workload's processes, and `children` queues, starts and ends these processes through `processes`.
`evidence` stores how a workload's processes ended. `shell` carries out the plans of the function
`decide`, and `report` prints the training's progress. `basemodel` fetches a base model by its name.
`columns` aligns tables.

With --listen, `remote` offers work to sites and reads their progress, and `gateway` runs the server
to which the sites connect.
"""
