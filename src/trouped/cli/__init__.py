"""The programs `trouped` and `troupectl`: they parse arguments, dispatch and print."""
