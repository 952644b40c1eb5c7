package bus

import (
	"regexp"
	"slices"
	"strings"
)

// secretMark stands in for a secret in a text.
const secretMark = "[a secret]"

// secretForm is one kind of secret. Its pattern also matches a secret that is mistyped or cut short, but no other text that
// unibus generates. The first group, if there is one, is not part of the secret.
type secretForm struct {
	markers []string // a match contains one of them, so that most texts need no regular expression
	pattern *regexp.Regexp
}

// CredentialPrefix begins a credential: a user's key, with the addresses and the CA of their cluster, as one line.
const CredentialPrefix = "ubc_"

var credentialForm = secretForm{[]string{CredentialPrefix}, regexp.MustCompile(CredentialPrefix + `[a-z2-7]{16,}`)}

// ContainsCredential reports whether text contains a credential, or the beginning of one.
func ContainsCredential(text string) bool { return credentialForm.isIn(text) }

var secretForms = []secretForm{
	credentialForm,
	{ // PEM, whose line breaks may be escaped
		[]string{"PRIVATE KEY-----"},
		regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[A-Za-z0-9+/=\s]|\\+(?:[nr]|x0[ad]))*(?:-----END [A-Z ]*PRIVATE KEY-----)?`),
	},
	{ // an nkey seed; the middle of a public key can look the same
		[]string{"SUA", "SAA", "SOA", "SNA", "SCA", "SXA"},
		regexp.MustCompile(`(^|[^A-Z2-7])S[UAONCX]A[A-Z2-7]{27,}`),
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

func (f secretForm) isIn(text string) bool {
	hasMarker := slices.ContainsFunc(f.markers, func(marker string) bool { return strings.Contains(text, marker) })
	return hasMarker && f.pattern.MatchString(text)
}

// userinfoPattern matches the login in a URL, which is a user and a password, or a token. A comma begins the next URL of a list.
// A URL that was taken for a path has lost one slash.
var userinfoPattern = regexp.MustCompile(`:/(?:/|[^/,\s":]*:)[^/,\s"]*@`)

// ContainsSecret reports whether text contains an nkey seed, a credential, an invite, a login token, a secret of a hook, a
// private key in the format of PEM or age, or a JSON Web Token. People paste such secrets where the name of a file belongs.
func ContainsSecret(text string) bool {
	return slices.ContainsFunc(secretForms, func(f secretForm) bool { return f.isIn(text) })
}

// RedactSecrets returns text without the secrets that [ContainsSecret] finds, and without the logins in URLs. Use it for
// text that a person has typed, before it goes into an error or a log.
func RedactSecrets(text string) string {
	for _, f := range secretForms {
		if f.isIn(text) {
			text = f.pattern.ReplaceAllString(text, "${1}"+secretMark)
		}
	}
	if strings.Contains(text, "@") {
		text = userinfoPattern.ReplaceAllString(text, "://xxxxx@")
	}
	return text
}

// resemblesSecret is ContainsSecret for a name that is refused anyway, where a false alarm does no harm.
func resemblesSecret(name string) bool {
	return secretPattern.MatchString(name) || RedactSecrets(name) != name
}
