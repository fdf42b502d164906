"""Who is invited, late or left out."""
