"""Code that every other layer may import: record classes, settings, varints and safe text."""
