"""The agent, which runs at a site, does the site's work, and makes outgoing requests only.

The agent runs on a machine (`fedtrain site run`), or on a cluster (`python -m
fedoperator.sites.agent`). The agents on a machine and on a cluster share these modules:

    `loop`            does the next step of each piece of work for the site.
    `steps`           decides what the agent does next for a piece of work.
    `workplace`       defines how the agent starts work on a machine or on a cluster.
    `offered`         reads the gateway's list of work for the site.
    `workloads`       describes the processes or pods for work that the owner of the data allows.
    `storage`         names the folders for models and outputs, and deletes old ones.
    `nofollow`        reads, moves and deletes files without following a script's links.
    `output`          selects what leaves the site of a finished task.
    `lines`           describes the state of the work in sentences for the owner of the data.
    `terminal`        prints the agent's messages, except while the owner answers a question.

Modules of an agent on a machine:

    `run`             prepares the agent's folder, and runs the agent until a signal stops it.
    `keyfile`         reads and writes the file with the site's key.
    `consentfolder`   stores the consents of the owner of the data in a folder.
    `consentfile`     reads and writes one consent as a YAML file.
    `question`        asks the owner of the data for consent, on the terminal.

Modules of an agent on a cluster:

    `cluster`         prepares the agent's volume, and runs the agent until a signal stops it.
    `namespace`       lists the site's Jobs, consents and allowed images.
    `sitejobs`        starts and ends the Jobs that do the site's work.
    `consentobjects`  reads the FederatedConsents, and writes their status.

Modules for requests to the gateway:

    `requests`        keeps the agent's open requests, and passes their results to `loop`.
    `transfers`       fetches models from the gateway and sends outputs to it, in threads.
    `download`        fetches a global model from the gateway.
    `basemodels`      fetches base models from the gateway, and keeps them by digest.
    `upload`          sends the output of a task to the gateway, in pieces.
    `confirmed`       stores which pieces of an output the gateway has received.
    `client`          makes the requests to the gateway.
    `pace`            delays requests after a failure, and chooses the size of pieces.
    `connection`      checks the gateway's address, and connects to it through a proxy if needed.
    `certificate`     explains why the agent refuses the gateway's certificate.
    `answers`         reads the gateway's answers and refusals.
    `errors`          defines the errors of requests to the gateway.
"""
