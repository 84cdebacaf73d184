"""How a gateway serves clients while its cluster is a copy of a source (--follow).

A gateway without that flag loads none of these modules.
"""
