"""Record classes and settings that every other layer may use."""
