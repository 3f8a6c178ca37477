# Accounts of a closed cluster: brokers, name servers and filter servers read this file when aclEnable=true
# (key aclFile). Changes take effect by themselves. Servers refuse this file until you have changed both secrets.

# Addresses that need no account.
globalWhiteRemoteAddresses: []

accounts:
  # May do everything.
  - accessKey: minimq-admin
    secretKey: change-me-admin
    admin: true

  # An application: what is not named is denied.
  - accessKey: orders-app
    secretKey: change-me-orders
    admin: false
    defaultTopicPerm: DENY
    defaultGroupPerm: DENY
    topicPerms:
      - Orders=PUB|SUB
    groupPerms:
      - orders-consumers=SUB
