package recovery

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// NodeFiles has the keys and certificates of each node that has answered, by the names of node and file.
type NodeFiles map[string]map[string][]byte

// ReadNodes reads the keys and certificates of the nodes. It warns of those that do not answer, and fails if none does.
func ReadNodes(ctx context.Context, c *term.Console, hosts []*remote.Host) (NodeFiles, error) {
	names := slices.Concat(nodeconf.NodeSecretFiles(), pki.CertificateFiles(), pki.LeafFiles(), []string{nodeconf.AccountsConf})
	slices.Sort(names)
	names = slices.Compact(names)
	answers, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) (map[string][]byte, error) {
		files, err := h.Read(ctx, names...)
		if err != nil {
			c.Warn(err)
		}
		return files, nil
	})
	all := NodeFiles{}
	for i, files := range answers {
		if len(files) > 0 {
			all[hosts[i].Name] = files
		}
	}
	if len(all) == 0 {
		return nil, NoNodeError(bus.E(bus.Unavailable, "none of the hosts responded as a unibus node"))
	}
	return all, nil
}

// NoNodeError says how to go on if no node was found.
func NoNodeError(cause error) error {
	return bus.E(bus.CodeOf(cause), "%w", cause).
		WithHint("specify your own ssh login for a node with --from USER@HOST. If all nodes are lost: unibusctl help recover")
}

// CheckCurrent returns an error unless most of the nodes have exactly the keys of the file. The next change from a directory with
// older keys would make the cluster trust them again, although they may have been replaced because of a theft.
func (f *File) CheckCurrent(all NodeFiles) error {
	var differing []string
	agreeing := 0
	for _, files := range all {
		names := f.differencesFrom(files)
		differing = append(differing, names...)
		if len(names) == 0 {
			agreeing++
		}
	}
	if 2*agreeing > len(all) {
		return nil
	}
	slices.Sort(differing)
	return bus.E(bus.Conflict, "the recovery file (created %s) is outdated, or from another cluster. "+
		"These items differ from those on the nodes: %s",
		term.FormatTime(&f.CreatedAt), strings.Join(slices.Compact(differing), ", ")).
		WithHint("ask the operator who last replaced a key for a new file, once they have applied that change. If you can't get one: " +
			"unibusctl help certificates")
}

// differencesFrom returns the names of the keys and CAs in which one node differs from the file.
func (f *File) differencesFrom(files map[string][]byte) (names []string) {
	for _, role := range pki.CAs() {
		if name := pki.Dir("").CACert(role); !isSameText(f.CAs[name], files["tls/"+name]) {
			names = append(names, name)
		}
	}
	secrets := nodeconf.ParseNodeSecrets(files)
	for name, value := range secrets {
		// The file lacks a key that is derived. A node's second key is called old in every stage of a rotation.
		if ours := f.Secrets[name]; ours != nil && !strings.Contains(name, "-old.") && !isSameText(ours, value) {
			names = append(names, name)
		}
	}
	for _, k := range nodeconf.Keys() {
		for _, name := range generations(k.File()) {
			seed := bus.NormalizeText(f.Secrets[name])
			public, err := k.Public(seed)
			isListed := err == nil && bytes.Contains(files[nodeconf.AccountsConf], []byte(public))
			if len(seed) > 0 && !isListed && !isSameText(seed, files["creds/"+k.NextFile()]) {
				names = append(names, name)
			}
		}
	}
	// While the route password is being replaced, the servers demand none.
	isReplacing := f.Secrets["route-next.pass"] != nil || f.Secrets["route-old.pass"] != nil
	if isReplacing && secrets["route-old.pass"] == nil {
		names = append(names, "route.pass")
	}
	return names
}

// generations returns the names that a key has during a rotation.
func generations(name string) []string {
	return []string{name, pki.GenerationPath(name, "next"), pki.GenerationPath(name, "old")}
}
