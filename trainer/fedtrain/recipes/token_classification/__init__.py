"""The recipe `TokenClassification`, which trains an encoder to find entities in a text.

Every format becomes a text with entities at character offsets: `conll` and `tags` read tagged
tokens, and `spans` and `offsets` read annotated texts. `windows` tokenizes and labels that text,
and `scorer` finds entities as Transformers' pipeline does.
"""
