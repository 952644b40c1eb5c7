package pki

import (
	"bytes"
	"crypto/x509"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// IsExternal reports whether the current CA was imported rather than created by unibus.
func (r Rotation) IsExternal() bool { return subjectRole(r.old) == "" }

// IsUnderWay reports whether a rotation is in progress, so that both the old and the new CA are trusted.
func (r Rotation) IsUnderWay() bool { return r.stage != "" }

// WithSuccessor returns a rotation that replaces the client CA with successor, a CA imported by [ReadExternalCA], after
// checking that successor is suitable. It returns r unchanged if successor is nil or is already the new CA.
//
// A rotation has three stages: trust adds the new CA, issue signs with it, and retire removes the old one. stage is the
// one about to run. In the trust stage, successor replaces any new CA that hasn't signed anything yet.
func (r Rotation) WithSuccessor(successor *KeyPair, stage string, issuer Issuer, nodes []inventory.Node, cas map[CA]*KeyPair) (Rotation, error) {
	if successor == nil || successor.Cert.Equal(r.next) {
		return r, nil
	}

	cert := successor.Cert
	name := cert.Subject.CommonName
	hasSameIdentity := bytes.Equal(cert.RawSubject, r.old.RawSubject) && bytes.Equal(cert.SubjectKeyId, r.old.SubjectKeyId)
	switch {
	case cert.Equal(r.old) && stage == StageRetire && !r.IsUnderWay(): // the rotation has finished, and its last stage is being repeated
		return r, nil
	case cert.Equal(r.old):
		return r, bus.E(bus.Conflict, "%s is already the client CA", name).WithHint("pass the new CA's certificate with --client-ca FILE")
	case stage != StageTrust || r.stage == StageIssue: // too late to choose another new CA
		return r, bus.E(bus.Conflict, "every stage of a CA rotation must use the same new CA, but "+
			"%s is not the CA that was given to --stage trust", name).WithHint("omit --client-ca, " +
			"or start with --stage trust")
	case samePublicKey(cert.PublicKey, cas[ClusterCA].Cert.PublicKey):
		return r, bus.E(bus.Invalid, "the new client CA needs its own private key, but "+
			"certificate %s uses the same key as the %s. Client and route CAs must use different keys", name, ClusterCA)
	case samePublicKey(cert.PublicKey, r.old.PublicKey) && !hasSameIdentity:
		return r, bus.E(bus.Invalid, "certificate %s uses the key of the current CA, but has a different subject or key identifier", name).
			WithHint("renew the CA with the same subject and key identifier, or give it a new key")
	}

	for _, n := range nodes {
		if err := issuer.CheckCanIssue(successor, n, ServerLeaf); err != nil {
			return r, err
		}
	}
	return Rotation{Role: r.Role, old: r.old, successor: successor}, nil
}

// isFromOldCA reports whether the issue stage must replace cert. That is so if the new CA didn't sign it. It is also so
// if cert expires together with the old CA: when a CA is renewed with the same key, the signature stays valid.
func (r Rotation) isFromOldCA(cert *x509.Certificate) bool {
	expiresWithOldCA := cert.NotAfter.Equal(r.old.NotAfter) && r.next.NotAfter.After(cert.NotAfter)
	return expiresWithOldCA || !isSignedByAny(cert, []*x509.Certificate{r.next})
}
