"""Makes the report of a training, which is one HTML page. The same FederatedRounds always give the
same page.

The module `figures` collects the report's values from the FederatedRounds; `timing`, `curves`,
`participants` and `losses` each compute a part of the values. `page` writes the report's values
into the HTML page, as tables and as JSON. The page's JavaScript, which is in this folder, draws
plots from the JSON. The plotting scripts have 30 KB; a plotting library would add megabytes to each
report.
`comparison` lays out the table of baselines, which the command line prints, too.

A Content-Security-Policy allows only the page's own script and style, by their hashes.
"""
