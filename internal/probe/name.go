// Package probe identifies unibus's own test logins. unibus deliberately connects without valid credentials to check that
// such clients are rejected, and those attempts shouldn't be counted as real login failures.
//
// A test login identifies itself through its client name, which contains a timestamp signed with a key listed in the auth
// service's configuration. This never grants access. It only changes how the rejection is recorded.
package probe

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/internal/backuplogin"
)

const (
	separator = " proof:"
	// signingDomain keeps a proof from being mistaken for any other signature of its key.
	signingDomain = "unibus/v1/probe\x00"
	// maxAge allows for the clock of an operator's machine, and for a whole run of the doctor.
	maxAge = 5 * time.Minute
	// keyHintLength is how many characters of the signer's key a name carries, so that Verify needs to check only one signature.
	keyHintLength = 12
)

// Name returns name with a proof. If key cannot sign, it returns name alone, and the probe counts as a refusal.
func Name(name string, key nkeys.KeyPair, now time.Time) string {
	public, err := key.PublicKey()
	if err != nil {
		return name
	}
	at := strconv.FormatInt(now.Unix(), 10)
	signature, err := key.Sign([]byte(signingDomain + at))
	if err != nil {
		return name
	}
	return fmt.Sprintf("%s%s%s:%s:%s", name, separator, public[:keyHintLength], at, base64.RawURLEncoding.EncodeToString(signature))
}

// NameWithSeed is like Name, for the seed file of ops or of membership-ctrl. It signs with the backup key that is
// derived from that seed, because the auth service knows that key.
func NameWithSeed(name, seedFile string, now time.Time) string {
	key, err := backuplogin.Read(seedFile)
	if err != nil {
		return name
	}
	defer key.Wipe()
	return Name(name, key, now)
}

// Verify returns a client's name without its proof, and whether one of the public keys in signers has made that proof recently.
func Verify(clientName string, signers []string, now time.Time) (name string, isProbe bool) {
	name, proof, hasProof := strings.Cut(clientName, separator)
	if !hasProof {
		return name, false
	}
	hint, rest, _ := strings.Cut(proof, ":")
	at, encoded, _ := strings.Cut(rest, ":")
	seconds, timeErr := strconv.ParseInt(at, 10, 40)
	signature, signatureErr := base64.RawURLEncoding.DecodeString(encoded)
	if timeErr != nil || signatureErr != nil || len(hint) != keyHintLength || now.Sub(time.Unix(seconds, 0)).Abs() > maxAge {
		return name, false
	}
	for _, signer := range signers {
		if !strings.HasPrefix(signer, hint) {
			continue
		}
		if key, err := nkeys.FromPublicKey(signer); err == nil && key.Verify([]byte(signingDomain+at), signature) == nil {
			return name, true
		}
	}
	return name, false
}
