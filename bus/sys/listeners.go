package sys

// ForeignListener describes a kind of nats-server listener other than the client and route ports. Such a listener can have its
// own logins, which bypass the auth callout.
type ForeignListener struct {
	Kind string // gateway, leafnode, mqtt or websocket
	Open bool
}

// ForeignListeners reports, for each of gateway, leafnode, MQTT and WebSocket, whether the server has it enabled. An outgoing
// leaf node connection is reported as open too, because the other end can then use the account.
func (v *Varz) ForeignListeners() []ForeignListener {
	return []ForeignListener{
		{"gateway", v.Gateway.Port != 0},
		{"leafnode", v.Leaf.Port != 0 || len(v.Leaf.Remotes) > 0},
		{"mqtt", v.MQTT.Port != 0},
		{"websocket", v.Websocket.Port != 0},
	}
}
