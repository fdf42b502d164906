"""The `fedtrain` command. Each subcommand has a module, which imports large packages only when the
subcommand runs.

    `main`         builds the parser of the whole command line; `options` has the options that
                   several subcommands share.
    `validate`     finds mistakes in the YAML file of a training.
    `plan`         estimates what a training needs; `modelsize` finds the model's size, and
                   `capacity` checks whether a cluster has enough.
    `run`          runs a training on this machine.
    `apply`        creates or changes a training on a cluster; `changes` describes the changed
                   fields, also for `diff`.
    `watch`        prints a training's progress; `follow` makes the lines, and `watching` reconnects
                   to the API server.
    `diff`         compares two trainings and their results.
    `describe`     prints the state of a training, and what to do about its problems.
    `logs`         prints the logs of a round.
    `report`       writes a training and its rounds as an HTML page.
    `suspend`      suspends and resumes a training on a cluster.
    `export`       writes a global model for Transformers and PEFT; `modelcard` describes it.
    `models`       lists and verifies global models; `download` copies them from a cluster.
    `keys`         makes and compares the keys with which participants sign updates.
    `privacy`      shows and limits the privacy budget that patients spend.
    `track`        sends the results of rounds to MLflow and TensorBoard: `tracking` for one
                   training, `tracker` for all trainings of a cluster.
    `site`         runs the agent of a site on this machine; `siteadd` lets a site connect to a
                   cluster.
    `consent`      asks the owner of a site's data whether a training may use the data; `consents`
                   reads and writes the FederatedConsents on a cluster.
    `allowlist`    rewrites a site's FederatedAllowlist from its consents.
    `federation`   reads the file of a training and its sites.
    `source`       reads a training from the folder of a run, or through `server` from a cluster.
    `completion`   prints completion scripts for shells; `complete` completes words for kubectl.
    `installed`    checks an installed operator for `helm test`.

`table` prints the tables of all subcommands.
"""
