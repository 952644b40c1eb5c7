package sys

import (
	"encoding/json"
	"strconv"
	"time"

	"unibus.internal/bus"
)

// Connection is one client connection as a server describes it: in an event
// (nats-server events.go, ClientInfo) or in a list (monitor.go, ConnInfo). Its byte
// slices point into the message. The client itself chose Host and Name.
type Connection struct {
	CID        uint64
	Start      time.Time // by the server's clock
	User       []byte    // the nkey with which the client authenticated
	Host, Name []byte
	Account    []byte // UserAccount, SuspendedAccount or an application account
	Tags       []byte // raw JSON: what the auth service has written into the credential
	IsLeaf     bool   // it is the link of a leaf node
	rawJSON    []byte // the raw JSON of a listed connection
}

// Event is one CONNECT or DISCONNECT event of a server.
type Event struct {
	Server, Node []byte // id and name of the server
	Connection
}

// ParseEvent parses a server's CONNECT or DISCONNECT event, and reports whether it is valid. It decodes only the
// fields that are used, because each auth service receives two events for every connection
// in the cluster.
func ParseEvent(data []byte) (e Event, ok bool) {
	ok = ForEachMember(data, func(key, value []byte) {
		switch string(key) {
		case "server":
			ForEachMember(value, func(key, value []byte) {
				switch string(key) {
				case "id":
					e.Server = DecodeString(value)
				case "name":
					e.Node = DecodeString(value)
				}
			})
		case "client":
			ForEachMember(value, func(key, value []byte) { e.setField(key, value) })
		}
	})
	return e, ok && len(e.Server) > 0 && e.CID != 0
}

// setField sets one field of c from a JSON member, whose value is raw JSON. Events and connection lists use different
// keys for some fields. Unknown keys and malformed values are ignored.
func (c *Connection) setField(key, value []byte) {
	switch string(key) {
	case "id", "cid":
		c.CID, _ = strconv.ParseUint(string(value), 10, 64)
	case "start":
		_ = c.Start.UnmarshalJSON(value)
	case "user", "authorized_user":
		c.User = DecodeString(value)
	case "host", "ip":
		c.Host = DecodeString(value)
	case "name":
		c.Name = DecodeString(value)
	case "acc", "account":
		c.Account = DecodeString(value)
	case "kind":
		c.IsLeaf = string(value) == `"Leafnode"`
	case "tags":
		c.Tags = value
	}
}

// IsSuspended reports whether the connection belongs to a suspended user.
func (c *Connection) IsSuspended() bool { return string(c.Account) == SuspendedAccount }

// isOfUser reports whether the connection is in an account to which the auth service admits users.
func (c *Connection) isOfUser() bool {
	_, isApp := bus.AppAccountOf(string(c.Account))
	return isApp || string(c.Account) == UserAccount || c.IsSuspended()
}

// Traffic holds the statistics and client details that a server's connection list (CONNZ) reports for one connection. Only
// Lang and Version are supplied by the client.
type Traffic struct {
	Port         int       `json:"port"`
	Lang         string    `json:"lang"`
	Version      string    `json:"version"`
	LastActivity time.Time `json:"last_activity"`
	InMsgs       int64     `json:"in_msgs"`
	OutMsgs      int64     `json:"out_msgs"`
	InBytes      int64     `json:"in_bytes"`
	OutBytes     int64     `json:"out_bytes"`
	Pending      int64     `json:"pending_bytes"`
	Subs         int       `json:"subscriptions"`
}

// Traffic returns the connection's statistics. They are zero if c comes from an event rather than a connection list.
func (c *Connection) Traffic() (t Traffic) {
	_ = json.Unmarshal(c.rawJSON, &t) // unreadable values stay zero
	return t
}
