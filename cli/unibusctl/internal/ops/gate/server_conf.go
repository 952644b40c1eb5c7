package gate

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// ReadServerConf returns the nats-server files on node h's disk, and its server's VARZ if it responds. It returns an
// error if the server must not load those files. A node in a local directory has no script to read them, so conf is nil.
func (g *Gate) ReadServerConf(ctx context.Context, h *remote.Host) (conf *deploy.ServerConf, running sys.Varz, err error) {
	running, _ = g.Reach.VarzOf(ctx, h.Node) // the server may be down, or its certificate may have expired
	if h.IsLocal() {
		return nil, running, nil
	}
	if conf, err = deploy.ReadServerConf(ctx, h, running); err != nil {
		return nil, running, err
	}
	return conf, running, conf.Check(ctx, g.Console, g.Cluster)
}

// CheckServerConf returns an error if node h's server must not load the files on its disk. A node of a
// single-machine cluster checks that itself, just before it stops.
func (g *Gate) CheckServerConf(ctx context.Context, h *remote.Host) error {
	_, _, err := g.ReadServerConf(ctx, h)
	return err
}
