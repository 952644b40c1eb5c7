package access

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file ties a workload's connection to the key that signed its token. Whoever has a leaked key can log in as any
// of the issuer's workloads, so their connections must end when the issuer withdraws that key.

// Signer identifies the issuer's key that signed a workload's token.
type Signer struct {
	Fingerprint string // of the public key, because an issuer may reuse a key ID
	Revision    uint64 // of the issuer's record that had the key
}

// SignerOf returns the Signer to record for a token that key has signed. It is zero before stream.Level13, because
// older auth services would misread the session's tag.
func (s State) SignerOf(issuer bus.IssuerName, key bus.IssuerKey) Signer {
	if s.Level < stream.Level13 {
		return Signer{}
	}
	return Signer{Fingerprint: fingerprintOf(key), Revision: s.IssuerRevision(issuer)}
}

func fingerprintOf(key bus.IssuerKey) string {
	sum := sha256.Sum256(key.Public)
	return hex.EncodeToString(sum[:12])
}

// tagSuffix returns "/<fingerprint>/<revision>", or "" for the zero Signer.
func (s Signer) tagSuffix() string {
	if s == (Signer{}) {
		return ""
	}
	return fmt.Sprintf("/%s/%d", s.Fingerprint, s.Revision)
}

// readSigner parses "<fingerprint>/<revision>". It returns the zero Signer for "".
func readSigner(text string) Signer {
	fingerprint, revisionText, _ := strings.Cut(text, "/")
	revision, _ := strconv.ParseUint(revisionText, 10, 64) // 0 only makes the key be checked without delay
	return Signer{Fingerprint: fingerprint, Revision: revision}
}

// IsSignerWithdrawn reports whether the key that signed the token of u's workload session is no longer among its
// issuer's keys. It returns false if the session records no key.
func (s State) IsSignerWithdrawn(u record.User, session WorkloadSession) bool {
	if session.Signer.Fingerprint == "" {
		return false
	}

	// Without a login or a readable issuer there are no keys, so the result is true.
	login, _ := u.WorkloadLogin(session.ID)
	issuer, _ := s.Issuer(login.Issuer)
	return !slices.ContainsFunc(issuer.Keys, func(k bus.IssuerKey) bool { return fingerprintOf(k) == session.Signer.Fingerprint })
}

// hasLostSigner reports whether u's connection must be closed because the key that signed its token was withdrawn.
func (s State) hasLostSigner(u record.User, session Session) bool {
	workload := session.Login.Workload
	login, exists := u.WorkloadLogin(workload.ID)
	if !exists { // the login itself has ended or hasn't arrived here yet, which Exceeds tells apart
		return false
	}

	// Another service may have accepted a new key that hasn't arrived here yet. After maxViewLag, a higher revision must
	// belong to an earlier stream that was lost.
	isKeyOnItsWay := workload.Signer.Revision > s.IssuerRevision(login.Issuer) && s.Now.Sub(session.Start) < maxViewLag
	return !isKeyOnItsWay && s.IsSignerWithdrawn(u, workload)
}
