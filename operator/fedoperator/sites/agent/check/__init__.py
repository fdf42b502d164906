"""Runs the trials of `fedtrain site check`, of which nothing but filler leaves the site."""
