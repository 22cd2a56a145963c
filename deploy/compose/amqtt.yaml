# amqtt's configuration at j-1-1: the default, and a plugin through which the relay reaches it.
listeners:
  default:
    type: tcp
    bind: 127.0.0.1:1884
plugins:
  amqtt.plugins.authentication.AnonymousAuthPlugin:
    allow_anonymous: true
  relay_socket.RelaySocket: {}
