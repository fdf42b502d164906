"""The modules of benchmarks/sites.py, which measures the gateway and the agents of sites.

`large`   Measures the transfer of a large model through nginx to a site, and of an update back.
`patched` Measures the memory of agent and gateway while a site also patches a large model.
`small`   Measures the memory that a site needs for a small model.
`many`    Measures one gateway with 500 simulated sites; `crowd` simulates their agents.
`listing` Measures `fedtrain site list` with as many sites, on a machine and on a cluster.

`site`    Runs the agent of a site.
`line`    Breaks the connections between an agent and nginx.
`curl`    Moves the same files as an agent with curl, for comparison.
`memory`  Reads how much memory processes need.
"""
