"""How a gateway serves clients while its cluster follows a source (--follow).

A gateway without that flag loads none of these modules.
"""
