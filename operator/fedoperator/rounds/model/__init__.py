"""Where the model comes from, and what describes it.

- `exchange_setup`: prepares the participants' folders on the exchange volume, and the hub.
- `model_fetch`: downloads the base model from the Hugging Face Hub.
- `initial_model`: chooses the participant that makes the first global model.
- `gpu_failures`: stops retrying that model when its GPUs cannot communicate.
- `continuation`: starts from the final model of an earlier training (spec.model.from).
- `lost_model`: blocks a training whose global model can no longer be read.
- `card_facts`: collects what the model card says.
- `recipe_settings`: selects the settings that `fedtrain predict` needs to read records.
"""
