"""Code that every other layer may import: record classes, actor settings and secret redaction."""
