package bus

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"
)

// IssuerName is the name under which an admin has registered an issuer. The issuer's URL cannot serve as its name, because
// many Kubernetes clusters have the same URL.
type IssuerName string

// ParseIssuerName accepts the names that ParseHandle accepts.
func ParseIssuerName(s string) (IssuerName, error) {
	if !isHandle(s) || resemblesSecret(s) {
		return "", E(Invalid, "invalid issuer name %s: use 1 to 32 characters from a-z 0-9 _ - and start with a letter", QuoteInput(s))
	}
	return IssuerName(s), nil
}

// The limits of issuers. They keep an issuer's record below the maximum size of a message.
const (
	MaxIssuerCASize = 16 << 10
)

// IssuerVersion is the only version of an Issuer record that this build reads and writes.
const IssuerVersion = 1

// Issuer is the record of a platform, such as Kubernetes or a CI service, that signs tokens for its pods or jobs. It
// gives no access by itself: see WorkloadLogin.
type Issuer struct {
	V    int        `json:"v"`
	Name IssuerName `json:"name" doc:"The name that an admin gave this token issuer (a trusted platform, such as Kubernetes)."`
	URL  string     `json:"url" doc:"The issuer's URL, which must match the iss claim of its tokens."`
	CA   string     `json:"ca,omitempty" doc:"The CA certificates (PEM) to trust when downloading the issuer's signing keys. If omitted, the nodes use their system CAs."`

	Pasted bool        `json:"pasted" doc:"True if an admin supplied the signing keys, so the nodes never download them."`
	Keys   []IssuerKey `json:"keys,omitempty" doc:"The issuer's signing keys, sorted by key ID. Omitted until they have been downloaded."`

	// Cluster is a random ID that the first issuer of a cluster gets, and the later ones copy. Each audience contains it, so that a
	// token for staging is useless in production, even if both have the same access file.
	Cluster string `json:"cluster" doc:"A random ID for this unibus cluster. Tokens from the issuer must include it in their audience (aud claim), so that a token meant for one cluster doesn't work on another."`

	ChangedAt time.Time `json:"changed_at" doc:"When an admin last changed the issuer. Automatic key downloads don't count as changes."`
	ChangedBy string    `json:"changed_by"` // nkey of the admin, or "direct"
	Removed   bool      `json:"removed,omitempty"`
}

// Validate checks every field that a login depends on. An invalid record admits no token.
func (i Issuer) Validate() error {
	if i.V != IssuerVersion {
		return E(Invalid, "issuer record version %d is not %d", i.V, IssuerVersion)
	}
	if _, err := ParseIssuerName(string(i.Name)); err != nil {
		return err
	}
	return checkIssuerURL(i.URL)
}

// Settings returns the settings that an admin has configured. It includes the keys only if the admin supplied them.
func (i Issuer) Settings() IssuerSettings {
	s := IssuerSettings{URL: i.URL, CA: i.CA}
	if i.Pasted {
		s.Keys = FormatIssuerKeys(i.Keys)
	}
	return s
}

// HasSettings reports whether the issuer already has the settings s. The order and formatting of manually supplied keys
// do not matter.
func (i Issuer) HasSettings(s IssuerSettings) bool {
	if i.URL != s.URL || i.CA != s.CA || i.Pasted != (s.Keys != "") {
		return false
	}
	keys, _ := ParseIssuerKeys([]byte(s.Keys)) // after an error keys is empty, and so differs from the issuer's pasted keys
	return !i.Pasted || i.HasKeys(keys)
}

// HasKeys reports whether the issuer has exactly these keys, which must be sorted by ID.
func (i Issuer) HasKeys(keys []IssuerKey) bool {
	return slices.EqualFunc(i.Keys, keys, IssuerKey.equal)
}

// KeysMissingFrom returns the issuer's keys that would be withdrawn if it got newKeys instead.
func (i Issuer) KeysMissingFrom(newKeys []IssuerKey) []IssuerKey {
	return slices.DeleteFunc(slices.Clone(i.Keys), func(old IssuerKey) bool {
		return slices.ContainsFunc(newKeys, func(k IssuerKey) bool { return k.ID == old.ID && bytes.Equal(k.Public, old.Public) })
	})
}

// IssuerSettings are the settings of an issuer that an admin configures.
type IssuerSettings struct {
	URL  string
	CA   string // the text of a PEM file; only for keys that are fetched
	Keys string // the text of a JSON Web Key Set; empty: the nodes fetch the keys
}

// Validate checks the settings of a token issuer. The URL must be secure. There may be either a valid key set, or a CA
// certificate for fetching the keys, but not both.
func (s IssuerSettings) Validate() error {
	if err := checkIssuerURL(s.URL); err != nil {
		return err
	}

	switch {
	case s.CA != "" && s.Keys != "":
		return E(Invalid, "specify either the issuer's keys or a CA, not both: no CA is needed unless the nodes fetch the keys")
	case len(s.CA) > MaxIssuerCASize:
		return E(Invalid, "the CA of an issuer may have at most %d KiB", MaxIssuerCASize>>10)
	case ContainsSecret(s.CA):
		return E(Invalid, "the CA of an issuer contains a private key: give only the certificate")
	case s.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(s.CA)):
		return E(Invalid, "the issuer's CA contains no certificate: provide the contents of a PEM file")
	case s.Keys == "":
		return nil
	}

	_, err := ParseIssuerKeys([]byte(s.Keys))
	return err
}

func checkIssuerURL(s string) error {
	if !isSecureURL(s) {
		return E(Invalid, "invalid issuer URL %s: it must be the https:// address in the \"iss\" claim of the issuer's tokens",
			QuoteInput(s))
	}
	return nil
}

// IssuerInfo describes an issuer.
type IssuerInfo struct {
	Issuer
	Logins int `json:"workload_logins" doc:"The number of active rules (workload logins) that let pods or CI jobs log in with this issuer's tokens."`

	// Only the membership services know how the last fetch went, so they are absent with --direct.
	FetchedAt  *time.Time `json:"fetched_at,omitempty" doc:"When the signing keys were last downloaded successfully, as far as the responding node knows."`
	FetchError string     `json:"fetch_error,omitempty" doc:"Why the last download of the signing keys failed. The previous keys remain in use."`
}
