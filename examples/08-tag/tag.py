"""Find the diseases and drugs in a text with the exported model.

    python tag.py model "Admitted with acute pericarditis and started on colchicine."

This is ordinary code for Transformers, which does not need fedtrain.
"""

import argparse

from transformers import AutoConfig, AutoTokenizer, pipeline

parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
parser.add_argument("model", help="the folder that `fedtrain export` wrote")
parser.add_argument("text")
args = parser.parse_args()

# With these arguments, which the model's card also shows, the pipeline finds what was scored.
call = AutoConfig.from_pretrained(args.model).task_specific_params["token-classification"]
tokenizer = AutoTokenizer.from_pretrained(args.model, model_max_length=call.pop("model_max_length"))
tagger = pipeline("token-classification", model=args.model, tokenizer=tokenizer, **call)

for entity in tagger(args.text):
    print(f"{entity['entity_group']}: {args.text[entity['start'] : entity['end']].strip()}")
