# The white lists let mqadmin in. They must not apply to clients of the proxy, which has the same address.
globalWhiteRemoteAddresses:
  - 127.0.0.1
accounts:
  - accessKey: SdkUser
    secretKey: sdk-user-secret
    whiteRemoteAddress: 127.0.0.1
    admin: false
    defaultTopicPerm: DENY
    defaultGroupPerm: DENY
    topicPerms:
      - Allowed-java=PUB|SUB
      - Allowed-python=PUB|SUB
      - Allowed-node=PUB|SUB
      - ReadOnly=SUB
    groupPerms:
      - Allowed-java=SUB
      - Allowed-python=SUB
      - Allowed-node=SUB
