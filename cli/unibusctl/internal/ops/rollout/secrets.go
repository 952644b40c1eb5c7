package rollout

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// CheckDeployed returns a bus.Conflict error unless every node runs with the keys and configuration that want
// describes. A node's files must match, its server must report their digest, and its services must have started after
// the files were written. The last check needs ssh. want's Name, Etc and State are filled in for each node.
func CheckDeployed(ctx context.Context, reach nodes.Reach, access remote.Access, want nodeconf.Node) error {
	hosts, err := remote.Hosts(want.Inventory, access)
	if err != nil {
		return err
	}
	reach.CA = cmp.Or(reach.CA, want.PKI.CACert(pki.ClientCA))

	for _, h := range hosts {
		want.Name = h.Name
		want.Etc = h.EtcDir
		want.State = h.State
		if err := checkNodeCurrent(ctx, reach, h, want); err != nil {
			return err
		}
	}
	return nil
}

// checkNodeCurrent returns an error unless node h has the NATS configuration and credentials that want describes, and
// is running with them.
func checkNodeCurrent(ctx context.Context, reach nodes.Reach, h *remote.Host, want nodeconf.Node) error {
	// The account lists and the routes don't matter for the keys, so expect them as the node has them.
	installed, err := h.Read(ctx, nodeconf.NodeConf, nodeconf.SecretsConf)
	if err != nil {
		return err
	}
	want.ShowsLists = nodeconf.MustShowLists(0 /* level */, installed[nodeconf.NodeConf])
	want.HasOwnRoute = nodeconf.HasOwnRoute(installed[nodeconf.SecretsConf])

	// The files on the node's disk must match.
	files, err := want.Files()
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(f remote.File) bool {
		return !strings.HasPrefix(f.Name, "nats/") && !strings.HasPrefix(f.Name, "creds/")
	})
	changes, err := h.Compare(ctx, files)
	if err != nil {
		return err
	}
	const hint = "unibusctl cluster apply"
	if len(changes) > 0 {
		return bus.E(bus.Conflict, "node %s does not have the files of the previous stage of the key rotation: %s", h.Name,
			strings.Join(remote.Names(changes), ", ")).WithHint(hint)
	}

	// The server must have loaded them. The generated file contains the digest that the server reports.
	varz, err := reach.VarzOf(ctx, h.Node)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(files, func(f remote.File) bool { return f.Name == nodeconf.NodeConf })
	if digest := varz.Metadata[sys.ConfigDigestKey]; digest == "" || !strings.Contains(string(files[i].Data), digest) {
		return bus.E(bus.Conflict, "cannot continue the key rotation: the server of %s does not run the previous stage yet (it has not "+
			"loaded that stage's configuration)", h.Name).WithHint(hint)
	}

	// The services must have been restarted since. A node in a local directory has no systemd units to check.
	if h.IsLocal() {
		return nil
	}
	output, err := h.Run(ctx, "report")
	if err != nil {
		return err
	}
	for _, u := range output.Units() {
		if !u.IsCurrent() {
			return bus.E(bus.Conflict, "on node %s, service %s has not been restarted with its new files yet", h.Name,
				u.Name).WithHint(hint)
		}
	}
	return nil
}
