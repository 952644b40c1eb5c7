package bus

import (
	"regexp"
	"slices"
	"strings"
)

// secretPlaceholder replaces a secret in redacted text.
const secretPlaceholder = "[a secret]"

// secretFormat is one kind of secret. Its pattern also matches a secret that is mistyped or cut short, but no other text that
// unibus generates. The first group, if there is one, is not part of the secret.
type secretFormat struct {
	markers []string // a match contains one of them, so that most texts need no regular expression
	pattern *regexp.Regexp
}

// CredentialPrefix begins a credential: a user's key, with the addresses and the CA of their cluster, as one line.
const CredentialPrefix = "ubc_"

var credentialFormat = secretFormat{[]string{CredentialPrefix}, regexp.MustCompile(CredentialPrefix + `[a-z2-7]{16,}`)}

// ContainsCredential reports whether text contains a credential, or the beginning of one.
func ContainsCredential(text string) bool { return credentialFormat.occursIn(text) }

var secretFormats = []secretFormat{
	credentialFormat,
	{ // PEM, whose line breaks may be escaped
		[]string{"PRIVATE KEY-----"},
		regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[A-Za-z0-9+/=\s]|\\+(?:[nr]|x0[ad]))*(?:-----END [A-Z ]*PRIVATE KEY-----)?`),
	},
	{ // an nkey seed, also a post-quantum one (PQ) from another NATS system; the middle of a public key can look the same
		[]string{"SUA", "SAA", "SOA", "SNA", "SCA", "SXA", "SUPQ", "SAPQ", "SOPQ", "SNPQ", "SCPQ", "SXPQ"},
		regexp.MustCompile(`(^|[^A-Z2-7])S[UAONCX](?:A[A-Z2-7]|PQ)[A-Z2-7]{26,}`),
	},
	{ // an invite
		[]string{"ubi_", "UBI_"},
		regexp.MustCompile(`(?i)ubi_[0-9a-f]{8,}_[a-z0-9]{8,}`),
	},
	{ // a login token
		[]string{"ubt_"},
		regexp.MustCompile(`ubt_[0-9a-f]{8,}_[a-z0-9]{8,}`),
	},
	{ // the secret of a hook, and its signing key
		[]string{"ubh_", "ubs_"},
		regexp.MustCompile(`(^|[^a-z]|\\[nt])ub[hs]_[a-z2-7]{16,}`),
	},
	{ // the key of a backup
		[]string{"AGE-SECRET-KEY-"},
		regexp.MustCompile(`AGE-SECRET-KEY-[A-Z0-9-]{8,}`),
	},
	{ // a JSON Web Token, as from an identity provider
		[]string{"eyJ"},
		regexp.MustCompile(`eyJ[\w-]{8,}\.eyJ[\w-]{8,}(?:\.[\w-]*)?`),
	},
}

func (f secretFormat) occursIn(text string) bool {
	hasMarker := slices.ContainsFunc(f.markers, func(marker string) bool { return strings.Contains(text, marker) })
	return hasMarker && f.pattern.MatchString(text)
}

// userinfoPattern matches the login in a URL, which is a username and password, or a token. It stops at a comma, which
// begins the next URL of a list. It also matches a URL that has lost one slash because it was treated as a file path.
var userinfoPattern = regexp.MustCompile(`:/(?:/|[^/,\s":]*:)[^/,\s"]*@`)

// ContainsSecret reports whether text contains an nkey seed, a credential, an invite, a login token, a secret of a hook, a
// private key in the format of PEM or age, or a JSON Web Token. People paste such secrets where the name of a file belongs.
func ContainsSecret(text string) bool {
	return slices.ContainsFunc(secretFormats, func(f secretFormat) bool { return f.occursIn(text) })
}

// RedactSecrets returns text with placeholders instead of the secrets that [ContainsSecret] finds, and of the logins in
// URLs. Use it on text that a person has typed, before putting that text in an error or a log.
func RedactSecrets(text string) string {
	for _, format := range secretFormats {
		if format.occursIn(text) {
			// If the pattern has a first group, that group matches the text before the secret, which must be kept.
			text = format.pattern.ReplaceAllString(text, "${1}"+secretPlaceholder)
		}
	}

	if strings.Contains(text, "@") {
		text = userinfoPattern.ReplaceAllString(text, "://xxxxx@")
	}
	return text
}

// resemblesSecret is a more sensitive version of ContainsSecret. It is for names that are rejected anyway, where a
// false positive does no harm.
func resemblesSecret(name string) bool {
	return secretPattern.MatchString(name) || RedactSecrets(name) != name
}
