package pki

import (
	"bytes"
	"crypto/x509"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// IsExternal reports whether unibus has not made the current CA.
func (r Rotation) IsExternal() bool { return subjectRole(r.old) == "" }

// IsUnderWay reports whether a new CA is trusted beside the old one.
func (r Rotation) IsUnderWay() bool { return r.stage != "" }

// WithSuccessor returns the rotation in which an existing CA, from [ReadExternalCA], follows the current client CA. If successor
// is nil, it returns r. At the stage trust, successor takes the place of a new CA that has signed nothing yet.
func (r Rotation) WithSuccessor(successor *KeyPair, stage string, issuer Issuer, known []inventory.Node, cas map[CA]*KeyPair) (Rotation, error) {
	if successor == nil || successor.Cert.Equal(r.next) {
		return r, nil
	}
	cert := successor.Cert
	name := cert.Subject.CommonName
	hasSameName := bytes.Equal(cert.RawSubject, r.old.RawSubject) && bytes.Equal(cert.SubjectKeyId, r.old.SubjectKeyId)
	switch {
	case cert.Equal(r.old) && stage == StageRetire && !r.IsUnderWay(): // the last stage is repeated
		return r, nil
	case cert.Equal(r.old):
		return r, bus.E(bus.Conflict, "%s is already the client CA", name).WithHint("pass the new CA's certificate with --client-ca FILE")
	case stage != StageTrust || r.stage == StageIssue:
		return r, bus.E(bus.Conflict, "every stage of a CA rotation must use the same new CA, but "+
			"%s is not the CA that was given to --stage trust", name).WithHint("omit --client-ca, " +
			"or start with --stage trust")
	case samePublicKey(cert.PublicKey, cas[ClusterCA].Cert.PublicKey):
		return r, bus.E(bus.Invalid, "the new client CA needs its own private key, but "+
			"certificate %s uses the same key as the %s. Client and route CAs must use different keys", name, ClusterCA)
	case samePublicKey(cert.PublicKey, r.old.PublicKey) && !hasSameName:
		return r, bus.E(bus.Invalid, "certificate %s uses the key of the current CA, but has a different subject or key identifier", name).
			WithHint("renew the CA with the same subject and key identifier, or give it a new key")
	}
	for _, n := range known {
		if err := issuer.CheckCanIssue(successor, n, ServerLeaf); err != nil {
			return r, err
		}
	}
	return Rotation{Role: r.Role, old: r.old, successor: successor}, nil
}

// isFromOldCA reports whether the stage issue must replace a certificate. If a CA is renewed with its key, the signature
// stays valid, but a certificate still ends with the old CA.
func (r Rotation) isFromOldCA(cert *x509.Certificate) bool {
	endsEarly := cert.NotAfter.Equal(r.old.NotAfter) && r.next.NotAfter.After(cert.NotAfter)
	return endsEarly || !isSignedByAny(cert, []*x509.Certificate{r.next})
}
