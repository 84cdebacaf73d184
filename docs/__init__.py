"""The manual. It is a package so that it is installed, and a member can serve its pages."""
