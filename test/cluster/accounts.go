package cluster

import (
	"context"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// SetAccounts replaces the application accounts of the inventory, renders the configuration, and makes each server reload it.
// It does not check whether a removed account has streams.
func (c *Cluster) SetAccounts(rows ...string) {
	c.t.Helper()
	c.RenderAccounts(rows...)
	for _, i := range c.Nodes() {
		c.ReloadServer(i)
	}
}

// RenderAccounts replaces the application accounts of the inventory, and renders the configuration. No server loads it.
func (c *Cluster) RenderAccounts(rows ...string) {
	c.t.Helper()
	c.Accounts = append([]string{}, rows...)
	if err := c.Prepare(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

// RenderShares is like RenderAccounts, for the shares.
func (c *Cluster) RenderShares(rows ...string) {
	c.t.Helper()
	c.Shares = rows
	c.RenderAccounts(c.Accounts...)
}

// ReloadServer makes node i's nats-server reload its configuration, and waits until it has done so.
func (c *Cluster) ReloadServer(i int) {
	c.t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: c.NATSURL(i), SeedFile: c.Seed("sys"), CAFile: c.CA(),
		Name: "test-reload", Inbox: "_INBOX_sys", Timeout: 30 * time.Second, Once: true,
	})
	if err != nil {
		c.t.Fatalf("connect to %s as sys: %v", c.Node(i), err)
	}
	defer nc.Close()

	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	if err := sys.Reload(ctx, nc, nc.ConnectedServerId()); err != nil {
		c.t.Fatalf("reload %s: %v", c.Node(i), err)
	}
}
