package deploy

import (
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// mayUseEncryption reports whether the cluster may already use a JetStream encryption key from before this run. That
// includes the case in which no node is deployed: empty hosts give no evidence, and a recovery must not be blocked by a
// setting that the lost cluster had.
func (d *deployment) mayUseEncryption() bool {
	hasKey := func(h *host) bool {
		return lint.NamesEncryptionKey(h.installedFiles[nodeconf.CommonConf]) || lint.NamesEncryptionKey(h.installedFiles[nodeconf.LocalConf])
	}
	return slices.ContainsFunc(d.allNodes, hasKey) || !slices.ContainsFunc(d.allNodes, (*host).isDeployed)
}
