"""The aggregator, which validates the participants' updates and computes the next global model.

`python -m fedtrain.aggregation` runs the task in FEDTRAIN_TASK; start reading at `engine`. The
aggregator needs only numpy and blake3, and never passes a participant's data to torch or pickle.
"""
