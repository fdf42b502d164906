"""Lists hostile updates, each with a description and the reason for which it must be refused.

`forgery`    changes a valid update, and writes the new digest into its receipt.
`naive`      reads updates without fedtrain's code, and computes the digests for receipts.
`rounds`     makes rounds with honest and hostile participants.
`sound`      lists unusual updates that the aggregator must accept.
`receipts`   lists updates with a false receipt.
`places`     lists updates with a link, a pipe or a device in place of a file.
`headers`    lists update files with invalid headers.
`layouts`    lists update files with wrong tensors.
`values`     lists updates whose values cannot be averaged.
`codecs`     lists invalid encoded updates.
"""

from tests.support.aggregation.hostile.headers import HEADERS
from tests.support.aggregation.hostile.layouts import LAYOUTS
from tests.support.aggregation.hostile.places import FILES_THAT_ARE_NONE, FOLDERS
from tests.support.aggregation.hostile.receipts import RECEIPTS
from tests.support.aggregation.hostile.values import VALUES

CORPUS = (*RECEIPTS, *FOLDERS, *FILES_THAT_ARE_NONE, *HEADERS, *LAYOUTS, *VALUES)
