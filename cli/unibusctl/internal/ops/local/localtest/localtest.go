// Package localtest prepares local clusters for unit tests.
package localtest

import (
	"crypto/rand"
	"io"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Configured returns a cluster with keys and configuration, but without processes.
func Configured(t *testing.T) *local.Cluster {
	t.Helper()
	console := &term.Console{Err: term.NewScreen(io.Discard), Clock: time.Now, Env: func(string) string { return "" }}
	c, err := local.Open(console, local.Options{Dir: t.TempDir(), Rand: rand.Reader})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.SaveOptions(local.Addresses{}); err != nil {
		t.Fatal(err)
	}
	if err := c.Configure(t.Context()); err != nil {
		t.Fatal(err)
	}
	return c
}
