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
	"unibus.internal/cli/unibusctl/internal/wording"
)

// NodeFiles has the keys and certificates of each node that responded, by node name and file name.
type NodeFiles map[string]map[string][]byte

// ReadNodes reads the keys and certificates of the nodes. It warns about nodes that don't respond, and fails if none
// does.
func ReadNodes(ctx context.Context, c *term.Console, hosts []*remote.Host) (NodeFiles, error) {
	names := slices.Concat(nodeconf.NodeSecretFiles(), pki.CertificateFiles(), pki.LeafFiles(), []string{nodeconf.AccountsConf})
	slices.Sort(names)
	names = slices.Compact(names)

	// The callback only warns and returns no error, so that one unreachable node doesn't fail the whole read.
	filesByHost, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) (map[string][]byte, error) {
		files, err := h.Read(ctx, names...)
		if err != nil {
			c.Warn(err)
		}
		return files, nil
	})

	byNode := NodeFiles{}
	for i, files := range filesByHost {
		if len(files) > 0 {
			byNode[hosts[i].Name] = files
		}
	}
	if len(byNode) == 0 {
		return nil, NoNodeError(bus.E(bus.Unavailable, "none of the hosts responded as a unibus node"))
	}
	return byNode, nil
}

// NoNodeError adds a hint to cause that says how to continue when no node was found.
func NoNodeError(cause error) error {
	return bus.E(bus.CodeOf(cause), "%w", cause).
		WithHint("specify your own ssh login for a node with --from USER@HOST. If all nodes are lost: unibusctl help recover")
}

// CheckCurrent returns an error unless a majority of the given nodes have exactly the keys in the recovery file. Older
// keys are dangerous: the next change made with them would make the cluster trust them again, even if they were
// replaced because of a theft.
func (f *File) CheckCurrent(byNode NodeFiles) error {
	var differing []string
	agreeing := 0
	for _, files := range byNode {
		names := f.differencesFrom(files)
		differing = append(differing, names...)
		if len(names) == 0 {
			agreeing++
		}
	}

	if 2*agreeing > len(byNode) {
		return nil
	}

	slices.Sort(differing)
	return bus.E(bus.Conflict, "the recovery file (created %s) is outdated, or from another cluster. "+
		"These items differ from those on the nodes: %s",
		wording.FormatTime(&f.CreatedAt), strings.Join(slices.Compact(differing), ", ")).
		WithHint("ask the operator who last replaced a key for a new file, once they have applied that change. If you can't get one: " +
			"unibusctl help certificates")
}

// differencesFrom returns the names of the keys and CAs in the recovery file that don't match files, which were read
// from one node.
func (f *File) differencesFrom(files map[string][]byte) (names []string) {
	for _, role := range pki.CAs() {
		if name := pki.Dir("").CACert(role); !isSameText(f.CAs[name], files["tls/"+name]) {
			names = append(names, name)
		}
	}

	// Compare the secrets that the node stores.
	secrets := nodeconf.ParseNodeSecrets(files)
	for name, value := range secrets {
		// Skip derived keys, which the recovery file doesn't have. Also skip the second key that a node has during a
		// key rotation: the node calls that key "old" at every stage, so its name can't be matched with the recovery
		// file.
		if ours := f.Secrets[name]; ours != nil && !strings.Contains(name, "-old.") && !isSameText(ours, value) {
			names = append(names, name)
		}
	}

	// Each nkey in the recovery file must be in the server's configuration, or be staged on the node as the next key.
	for _, key := range nodeconf.Keys() {
		for _, name := range generations(key.File()) {
			seed := bus.NormalizeText(f.Secrets[name])
			public, err := key.Public(seed)
			isListed := err == nil && bytes.Contains(files[nodeconf.AccountsConf], []byte(public))
			if len(seed) > 0 && !isListed && !isSameText(seed, files["creds/"+key.NextFile()]) {
				names = append(names, name)
			}
		}
	}

	// The servers require no route password while that password is being rotated. So if the recovery file was made
	// during such a rotation, check that the node is still in the rotation, which its "old" password shows.
	isReplacing := f.Secrets["route-next.pass"] != nil || f.Secrets["route-old.pass"] != nil
	if isReplacing && secrets["route-old.pass"] == nil {
		names = append(names, "route.pass")
	}
	return names
}

// generations returns the file names that a key can have during a rotation: the current, next and old one.
func generations(name string) []string {
	return []string{name, pki.GenerationPath(name, "next"), pki.GenerationPath(name, "old")}
}
