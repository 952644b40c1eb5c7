package pki

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// This file builds the hints that tell an operator how to fix a finding. If one command is enough, the hint is that
// command. Each hint must be safe to follow while the cluster is running.

func (c *checker) inventoryName() string { return cmp.Or(c.inventory, "nodes.env") }

// issueHint tells the operator how to issue new certificates for a node. On a node, which has no CA keys, the hint is a
// description instead of a command.
func (c *checker) issueHint(node string) string {
	if c.onNode {
		return fmt.Sprintf("issue new certificates for %s and install them", node)
	}
	return bus.Command("unibusctl pki issue --dir %s --inventory %s --node %s", c.dir, c.inventoryName(), node)
}

// reissueHint is like issueHint, but the suggested command replaces the existing certificates.
func (c *checker) reissueHint(node string) string {
	if c.onNode {
		return c.issueHint(node)
	}
	return c.issueHint(node) + " --force"
}

// clockHint is the fix for a certificate that isn't valid yet. Reissuing it with a wrong clock wouldn't help.
const clockHint = "correct the clock of this machine, or of the one that has made the certificate"

// renewHint tells the operator how to fix a node certificate that has expired, expires soon or isn't valid yet.
func (c *checker) renewHint(node string, role LeafRole, cert *x509.Certificate) string {
	// A certificate can't outlive its CA. If both expire together, only replacing the CA helps.
	for _, ca := range c.trustedCAs[role.authority()] {
		if cert.NotAfter.Equal(ca.NotAfter) {
			return c.rotateHint(role.authority(), ca)
		}
	}

	if c.onNode {
		return c.reissueHint(node)
	}
	if c.now.Before(cert.NotBefore) {
		return clockHint + "; then: " + c.reissueHint(node)
	}
	return bus.Command("unibusctl pki renew --dir %s --inventory %s --yes", c.dir, c.inventoryName()) +
		"; if no node runs: " + c.reissueHint(node)
}

// rotateHint tells the operator how to fix a CA that has expired, expires soon or isn't valid yet. Usually the fix is
// to rotate the CA, and the hint is the command for the next stage. The stages are:
//  1. trust: the nodes trust a new CA besides the old one
//  2. issue: the new CA signs the certificates
//  3. retire: the old CA is removed
func (c *checker) rotateHint(role CA, ca *x509.Certificate) string {
	if c.now.Before(ca.NotBefore) {
		return clockHint
	}
	if c.onNode {
		return "replace the CA from the operator's machine, with pki rotate-ca"
	}

	rotation, _ := c.dir.Rotation(role) // on error, lastStage is "", as if no rotation had begun

	// An expired CA can still be retired if the new one already signs, which it does from the issue stage on. Before
	// that stage, it is too late for a rotation, and the operator must create new CAs.
	if c.now.After(ca.NotAfter) && rotation.lastStage != StageIssue {
		return newCAsHint
	}

	// The map leads from the last stage that was begun to the one after it.
	nextStage := map[string]string{"": StageTrust, StageTrust: StageIssue, StageIssue: StageRetire}[rotation.lastStage]
	command := bus.Command("unibusctl pki rotate-ca --authority %s --stage %s --dir %s --inventory %s",
		role.Name(), nextStage, c.dir, c.inventoryName())
	if nextStage == StageTrust && subjectRole(ca) == "" {
		// The subject lacks the role that unibus puts into its own CAs, so the operator imported this one. Suggest
		// importing the successor too, or unibus would generate one.
		command += " --client-ca SUCCESSOR.crt --client-ca-key SUCCESSOR.key"
	}
	return command
}

// newCAsHint refers to the manual rather than to a command, because creating new CAs helps only together with other
// steps, which stop the cluster.
const newCAsHint = "follow the steps for lost or expired CAs: unibusctl help certificates"

// restoreHint tells the operator how to fix a missing or invalid CA file. For an empty PKI directory, it suggests
// creating the CAs.
func (c *checker) restoreHint(role CA) string {
	if c.onNode {
		return fmt.Sprintf("install %s.crt of the PKI directory again", role)
	}
	hasFiles := func(ca CA) bool { return localfile.Exists(c.dir.CACert(ca)) || localfile.Exists(c.dir.CAKey(ca)) }
	if !slices.ContainsFunc(CAs(), hasFiles) && len(c.dir.Nodes()) == 0 {
		return bus.Command("unibusctl pki init --dir %s", c.dir)
	}
	return "put the right file back, from a copy or with recovery use; without either, " + newCAsHint
}
