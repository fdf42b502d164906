"""Renders a training's FederatedRounds as one self-contained, reproducible HTML page.

`page_data` collects the values and `page` writes them as tables and JSON. The scripts in this
directory draw the plots in 30 KB, where a plotting library would add megabytes to every report. The
package is pure: it builds on `api` and `rounds`, and reads only its own assets.
"""
