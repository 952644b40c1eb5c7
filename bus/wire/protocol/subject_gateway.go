package protocol

import "unibus.internal/bus"

// This file defines the subjects on which users reach the gateway, the service that checks their JetStream calls and live
// requests. The subject mappings of account BUS insert the node's name, and the server
// checks permissions on the mapped subject: see docs/design/protocol.md.

// JetStreamPrefix returns the API prefix that a user sets in a JetStream client, in place of $JS.API.
func JetStreamPrefix(user bus.UserKey) string { return "js." + user.NKey() }

// SharedConsumerPrefix is the name prefix of the JetStream consumers that all writers of a room share. Every other
// consumer belongs to the user who has created it.
const SharedConsumerPrefix = "shared-"

// GatewayPublish returns the subjects on which every user may publish. They cover JetStream API calls, acks and responses
// sent under the user's own key, live requests, and the flow control of push consumers.
func GatewayPublish(user bus.UserKey) []string {
	return []string{JetStreamPrefix(user) + ".>", "reply." + user.NKey() + ".>", RequestPublish(user), "$JS.FC.*.*.*"}
}

// RoomReply returns the subjects on which the writers of a room acknowledge the messages of its shared consumers, and
// respond to its live requests.
func RoomReply(room bus.RoomID) string { return "reply." + string(room) + ".>" }

// ServiceDiscovery matches the discovery subjects of the NATS micro framework. Every user may subscribe to them, because
// some libraries stop if the subscription is refused. Nobody can publish there.
const ServiceDiscovery = "$SRV.>"
