peer-transport-security:
  allowed-cn: []