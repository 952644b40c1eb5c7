package deploy

import (
	"context"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

const newerKeysHint = "if another operator has replaced keys, get their new recovery file and run unibusctl recovery use FILE. Otherwise: "

// trustReport lists the secrets and CAs about to be deployed that one node does not recognize.
type trustReport struct {
	node           string
	unknownSecrets []string // names of the secrets that it does not know
	untrustedCAs   []string // names of the CAs that it does not trust
}

// checkSecretsAndCAs returns an error if a majority of the nodes don't know a secret that is about to be deployed, or
// don't trust one of the CAs. A node that restarted with such a secret would be disconnected from the cluster, and
// whoever has the key of a replaced CA would be trusted again.
func (d *deployment) checkSecretsAndCAs(ctx context.Context, sources Sources) error {
	reports, err := nodes.MapConcurrently(d.allNodes, func(h *host) (*trustReport, error) {
		if h.err != nil {
			return nil, nil // the node was unreachable, and won't be changed
		}
		report, err := readTrustReport(ctx, h.Host, sources)
		if err != nil && !slices.ContainsFunc(d.selected, func(s *host) bool { return s.Name == h.Name }) {
			return nil, nil // the node isn't selected, and the other nodes are enough
		}
		return report, err
	})
	if err != nil {
		return err
	}
	reports = slices.DeleteFunc(reports, func(report *trustReport) bool { return report == nil })

	if secrets, nodeNames := missingOnMajority(reports, func(report *trustReport) []string { return report.unknownSecrets }); len(secrets) > 0 {
		return bus.E(bus.Conflict, "the secrets directory %s doesn't match the cluster (%s differs on nodes %s): "+
			"a node that restarts with these secrets would be cut off from the cluster", sources.Secrets,
			strings.Join(secrets, ", "), strings.Join(nodeNames, ", ")).
			WithHint(newerKeysHint+"unibusctl config recover --secrets %s --inventory %s --node %s --force", sources.Secrets, d.inventory.Path, nodeNames[0])
	}

	if cas, nodeNames := missingOnMajority(reports, func(report *trustReport) []string { return report.untrustedCAs }); len(cas) > 0 {
		return bus.E(bus.Conflict, "the PKI directory %s has the CA %s, which nodes %s do not trust. That CA was replaced, "+
			"possibly because its key was stolen",
			sources.PKI, strings.Join(cas, ", "), strings.Join(nodeNames, ", ")).
			WithHint(newerKeysHint+"use the directory where pki rotate-ca was last run, and run it again if it was interrupted. "+
				"To compare the CAs: unibusctl pki status --dir %s --inventory %s --nodes",
				sources.PKI, d.inventory.Path)
	}
	return nil
}

// readTrustReport reads a node's secrets and certificates, and reports which secrets and CAs in sources the node does not
// recognize. It returns nil for a node that was never deployed.
func readTrustReport(ctx context.Context, h *remote.Host, sources Sources) (*trustReport, error) {
	files, err := h.Read(ctx, slices.Concat(nodeconf.NodeSecretFiles(), pki.CertificateFiles())...)
	if err != nil || len(files) == 0 {
		return nil, err
	}

	report := &trustReport{node: h.Name}
	if report.unknownSecrets, err = nodeconf.ParseNodeSecrets(files).NotIn(sources.Secrets); err != nil {
		return nil, err
	}

	maps.DeleteFunc(files, func(name string, _ []byte) bool { return !slices.Contains(pki.CertificateFiles(), name) })
	state, err := pki.ReadNodeCerts(h.Name, files)
	if err != nil {
		return report, nil // deploying will replace a corrupt certificate file
	}
	report.untrustedCAs, err = state.UntrustedCAs(pki.Dir(sources.PKI))
	return report, err
}

// missingOnMajority returns the names of the secrets or CAs that a majority of the nodes lack, and the nodes that lack
// them. lacks selects those names from a node's report. A minority is tolerated, because a single node may have been
// down during a rotation.
func missingOnMajority(reports []*trustReport, lacks func(*trustReport) []string) (names, nodeNames []string) {
	count := map[string]int{}
	for _, report := range reports {
		for _, name := range lacks(report) {
			count[name]++
		}
	}
	maps.DeleteFunc(count, func(_ string, n int) bool { return 2*n <= len(reports) })

	for _, report := range reports {
		if slices.ContainsFunc(lacks(report), func(name string) bool { return count[name] > 0 }) {
			nodeNames = append(nodeNames, report.node)
		}
	}
	return slices.Sorted(maps.Keys(count)), nodeNames
}
