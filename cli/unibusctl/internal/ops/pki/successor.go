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
func (r Rotation) IsUnderWay() bool { return r.lastStage != "" }

// WithSuccessor makes imported, a CA that the operator supplies with --client-ca, the new CA of a rotation of the
// client CA. It returns the resulting rotation, or an error if imported is unsuitable.
//
// A rotation has three stages: trust adds the new CA, issue signs with it, and retire removes the old one. The new CA
// is chosen in the trust stage. Running that stage again can change the choice, until the new CA starts signing.
func (r Rotation) WithSuccessor(imported *KeyPair, stageToRun string, issuer Issuer, nodes []inventory.Node, cas map[CA]*KeyPair) (Rotation, error) {
	if imported == nil || imported.Cert.Equal(r.next) { // r.next is the rotation's new CA
		return r, nil // nothing was supplied, or the rotation already uses it
	}

	cert := imported.Cert
	name := cert.Subject.CommonName
	hasOldIdentity := bytes.Equal(cert.RawSubject, r.old.RawSubject) && bytes.Equal(cert.SubjectKeyId, r.old.SubjectKeyId)
	switch {
	// The operator repeats the last stage of a finished rotation. By now, imported is the current CA (r.old).
	case cert.Equal(r.old) && stageToRun == StageRetire && !r.IsUnderWay():
		return r, nil
	case cert.Equal(r.old):
		return r, bus.E(bus.Conflict, "%s is already the client CA", name).WithHint("pass the new CA's certificate with --client-ca FILE")
	// imported would change the choice of the new CA. Only the trust stage can do that, and only before issue has
	// begun.
	case stageToRun != StageTrust || r.lastStage == StageIssue:
		return r, bus.E(bus.Conflict, "every stage of a CA rotation must use the same new CA, but "+
			"%s is not the CA that was given to --stage trust", name).WithHint("omit --client-ca, " +
			"or start with --stage trust")
	case samePublicKey(cert.PublicKey, cas[ClusterCA].Cert.PublicKey):
		return r, bus.E(bus.Invalid, "the new client CA needs its own private key, but "+
			"certificate %s uses the same key as the %s. Client and route CAs must use different keys", name, ClusterCA)
	case samePublicKey(cert.PublicKey, r.old.PublicKey) && !hasOldIdentity:
		return r, bus.E(bus.Invalid, "certificate %s uses the key of the current CA, but has a different subject or key identifier", name).
			WithHint("renew the CA with the same subject and key identifier, or give it a new key")
	}

	// The new CA must be able to sign every node's server certificate.
	for _, n := range nodes {
		if err := issuer.CheckCanIssue(imported, n, ServerLeaf); err != nil {
			return r, err
		}
	}
	return Rotation{Role: r.Role, old: r.old, successor: imported}, nil
}

// isFromOldCA reports whether the issue stage must replace cert. That is so if the new CA didn't sign it. It is also so
// if cert expires together with the old CA: when a CA is renewed with the same key, the signature stays valid.
func (r Rotation) isFromOldCA(cert *x509.Certificate) bool {
	expiresWithOldCA := cert.NotAfter.Equal(r.old.NotAfter) && r.next.NotAfter.After(cert.NotAfter)
	return expiresWithOldCA || !isSignedByAny(cert, []*x509.Certificate{r.next})
}
