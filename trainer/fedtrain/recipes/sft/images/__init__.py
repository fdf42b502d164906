"""SFT with `recipe.images`. Only such a training imports this package, and with it Pillow.

`decoding` opens an image as people save it, `reader` gives each turn its images, `processor` asks
the model's own processor for their tokens and pixels, and `recipe` has the parts that use those.
"""
