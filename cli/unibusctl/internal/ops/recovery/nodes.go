package recovery

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// NodeFiles has the keys and certificates of each node that responded, by node name and file name.
type NodeFiles map[string]map[string][]byte

// ReadNodes reads the keys and certificates of the nodes. It warns about nodes that don't respond, and fails if none
// does.
func ReadNodes(ctx context.Context, c dialog.Session, hosts []*remote.Host) (NodeFiles, error) {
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

// differencesFrom checks that the recovery file, the operator's copy of the cluster's keys, still matches a node. files
// were read from that node. It returns the names of the CAs and secrets that differ.
//
// While a secret such as route.pass is being rotated, it has a second version, named route-next.pass or route-old.pass.
func (f *File) differencesFrom(files map[string][]byte) (names []string) {
	// Step 1: The CA certificates must be the same. With an empty directory, CACert returns just the file's name.
	for _, role := range pki.CAs() {
		if name := pki.Dir("").CACert(role); !isSameText(f.CAs[name], files["tls/"+name]) {
			names = append(names, name)
		}
	}

	// Step 2: The secrets that both sides have must be the same.
	nodeSecrets := nodeconf.ParseNodeSecrets(files)
	for name, onNode := range nodeSecrets {
		// The recovery file has no derived keys, so those are nil. Second versions are left to steps 3 and 4, because
		// nodeSecrets calls them all "-old", even those that the recovery file calls "-next".
		if inRecoveryFile := f.Secrets[name]; inRecoveryFile != nil && !strings.Contains(name, "-old.") && !isSameText(inRecoveryFile, onNode) {
			names = append(names, name)
		}
	}

	// Step 3: The node must know every version of every nkey in the recovery file. Either the public key is listed in
	// the server's configuration, or the seed is in NextFile, where a node keeps its second version.
	for _, key := range nodeconf.Keys() {
		for _, name := range generations(key.File()) {
			seed := userfile.NormalizeText(f.Secrets[name])
			public, err := key.Public(seed)
			isListed := err == nil && bytes.Contains(files[nodeconf.AccountsConf], []byte(public))
			if len(seed) > 0 && !isListed && !isSameText(seed, files["creds/"+key.NextFile()]) {
				names = append(names, name)
			}
		}
	}

	// Step 4: If the recovery file was made while the route password was being rotated, the node must still be in that
	// rotation. The node has no second password to compare: its "route-old.pass" only marks the rotation.
	fileIsMidRotation := f.Secrets["route-next.pass"] != nil || f.Secrets["route-old.pass"] != nil
	if fileIsMidRotation && nodeSecrets["route-old.pass"] == nil {
		names = append(names, "route.pass")
	}
	return names
}

// generations returns the file names that a key can have during a rotation: the current, next and old one.
func generations(name string) []string {
	return []string{name, pki.GenerationPath(name, "next"), pki.GenerationPath(name, "old")}
}
