package pki

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file has the fixes of findings. If one command is enough, the fix is that command. Each must be safe to follow while the
// cluster runs.

func (c *checker) inventoryName() string { return cmp.Or(c.inventory, "nodes.env") }

func (c *checker) issueHint(node string, force bool) string {
	if c.onNode {
		return fmt.Sprintf("issue new certificates for %s and install them", node)
	}
	command := bus.Command("unibusctl pki issue --dir %s --inventory %s --node %s", c.dir, c.inventoryName(), node)
	if force {
		command += " --force"
	}
	return command
}

// clockHint is for a certificate that is not valid yet. A new one from a wrong clock would be no better.
const clockHint = "correct the clock of this machine, or of the one that has made the certificate"

// renewHint returns the fix for the dates of a node's certificate. No certificate outlives its CA, so renewing does not always help.
func (c *checker) renewHint(node string, role LeafRole, cert *x509.Certificate) string {
	for _, ca := range c.trustedCAs[role.authority()] {
		if cert.NotAfter.Equal(ca.NotAfter) {
			return c.rotateHint(role.authority(), ca)
		}
	}
	if c.onNode {
		return c.issueHint(node, true)
	}
	if c.now.Before(cert.NotBefore) {
		return clockHint + "; then: " + c.issueHint(node, true)
	}
	return bus.Command("unibusctl pki renew --dir %s --inventory %s --yes", c.dir, c.inventoryName()) +
		"; if no node runs: " + c.issueHint(node, true)
}

// rotateHint returns the fix for the dates of a CA, which is the next stage of its replacement.
func (c *checker) rotateHint(role CA, ca *x509.Certificate) string {
	if c.now.Before(ca.NotBefore) {
		return clockHint
	}
	if c.onNode {
		return "replace the CA from the operator's machine, with pki rotate-ca"
	}
	rotation, _ := c.dir.Rotation(role) // without the CA's key, no stage is known
	if c.now.After(ca.NotAfter) && rotation.stage != StageIssue {
		return newCAsHint
	}
	stage := map[string]string{"": StageTrust, StageTrust: StageIssue, StageIssue: StageRetire}[rotation.stage]
	command := bus.Command("unibusctl pki rotate-ca --authority %s --stage %s --dir %s --inventory %s", role.Name(), stage, c.dir, c.inventoryName())
	if stage == StageTrust && subjectRole(ca) == "" {
		command += " --client-ca SUCCESSOR.crt --client-ca-key SUCCESSOR.key"
	}
	return command
}

// newCAsHint names no command that makes CAs, because they help only with the other steps, which stop the cluster.
const newCAsHint = "follow the steps for lost or expired CAs: unibusctl help certificates"

// restoreHint returns the fix for a missing or invalid file of a CA.
func (c *checker) restoreHint(role CA) string {
	if c.onNode {
		return fmt.Sprintf("install %s.crt of the PKI directory again", role)
	}
	hasFiles := func(ca CA) bool { return term.Exists(c.dir.CACert(ca)) || term.Exists(c.dir.CAKey(ca)) }
	if !slices.ContainsFunc(CAs(), hasFiles) && len(c.dir.Nodes()) == 0 {
		return bus.Command("unibusctl pki init --dir %s", c.dir)
	}
	return "put the right file back, from a copy or with recovery use; without either, " + newCAsHint
}
