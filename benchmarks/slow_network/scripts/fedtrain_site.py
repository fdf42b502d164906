"""A site's script for fedtrain."""

import work

from fedtrain import rounds

model = work.Model()
for rnd in rounds(model):
    work.train(model.state_dict(), rnd.number)
    rnd.submit(samples=1)
