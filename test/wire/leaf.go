package wire

import (
	"encoding/json"
	"fmt"
	"maps"
)

// ConnectLeaf is like Connect, for a connection to a leaf listener. The leaf node takes no headers.
func (c *Conn) ConnectLeaf(fields map[string]any) error {
	all := map[string]any{"name": "wire", "verbose": false}
	maps.Copy(all, fields)
	text, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return c.ConnectRaw(string(text))
}

// LeafSub is Sub for a leaf node.
func (c *Conn) LeafSub(subject string) error {
	if err := c.write("LS+ " + subject + "\r\n"); err != nil {
		return err
	}
	return c.Flush()
}

// LeafPub is Pub for a leaf node.
func (c *Conn) LeafPub(subject, reply, payload string) error {
	if reply != "" {
		subject += " " + reply
	}
	if err := c.write(fmt.Sprintf("LMSG %s %d\r\n%s\r\n", subject, len(payload), payload)); err != nil {
		return err
	}
	return c.Flush()
}
