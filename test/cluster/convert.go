package cluster

import "errors"

// StartCurrentRelease stops every node, and then starts them all with the binaries and the configuration of this commit. It
// doesn't wait for them, because on data that must be converted they don't become healthy.
func (c *Cluster) StartCurrentRelease() {
	c.t.Helper()
	for _, i := range c.Nodes() {
		for _, s := range c.services {
			if s != NATS && c.Alive(i, s) {
				c.Term(i, s)
			}
		}
	}
	for _, i := range c.Nodes() {
		if c.Alive(i, NATS) {
			c.Term(i, NATS)
		}
	}

	c.Bin = Binaries(c.t)
	if err := c.Prepare(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	for _, i := range c.Nodes() {
		c.StartNode(i, NATS)
	}
	for _, i := range c.Nodes() {
		c.waitListening(i)
		c.StartNode(i)
	}
}

// Convert takes a cluster of rc.6 or earlier to this commit, as docs/operate/older-releases.md says, and waits until
// it is healthy.
func (c *Cluster) Convert() {
	c.t.Helper()
	c.StartCurrentRelease()
	WaitFor(c.t, StartTimeout, "the conversion", c.TryConvert)
	c.WaitHealthy(StartTimeout)
}

// TryConvert runs `cluster convert`, and returns an error if that should be repeated. It gives up soon, so that the test can restart
// a server that has stopped to repair a stream.
func (c *Cluster) TryConvert() error {
	c.t.Helper()
	r := c.CLI("--direct", "cluster", "convert", "--yes", "--timeout", "25s")
	if r.Code != 0 {
		return errors.New(r.Stderr)
	}
	return nil
}
