package bus

import (
	"fmt"
	"slices"
	"time"
)

// The limits of workload logins, and of the tokens that they admit.
const (
	minWorkloadSession = 10 * time.Second
	maxWorkloadSession = 24 * time.Hour
)

// WorkloadRule specifies which tokens of a platform, such as Kubernetes or a CI service, can log in as a machine user,
// and to which account.
type WorkloadRule struct {
	Issuer  IssuerName `json:"issuer" doc:"The name of the trusted platform (token issuer), such as a Kubernetes cluster, whose tokens this rule accepts."`
	Account AppAccount `json:"app_account" doc:"The application account that pods or CI jobs connect to under this rule."`
	Claims  []Claim    `json:"claims" doc:"The claims that a token must contain, each with exactly the given value. If sub=unibus:any is listed, it is a placeholder that requires nothing, and only the other claims are checked."`

	MaxSessionSeconds int64 `json:"max_session_seconds,omitempty" doc:"After this many seconds, the connection is closed and the client must log in again with a valid token. If omitted, the usual connection lifetime applies."`
}

// Validate checks the issuer name, account, claims and session limit. [WorkloadRule.CheckFor] adds the checks that
// depend on the issuer's platform.
func (r WorkloadRule) Validate() error {
	if _, err := ParseIssuerName(string(r.Issuer)); err != nil {
		return err
	}
	if _, err := ParseAppAccount(string(r.Account)); err != nil {
		return err
	}
	if err := validateClaims(r.StoredClaims()); err != nil {
		return err
	}

	isInRange := int64(minWorkloadSession/time.Second) <= r.MaxSessionSeconds &&
		r.MaxSessionSeconds <= int64(maxWorkloadSession/time.Second)
	if r.MaxSessionSeconds != 0 && !isInRange {
		return E(Invalid, "the maximum session length for a workload login must be 10s to 24h")
	}
	return nil
}

// Equal reports whether two rules say the same. The order of the claims does not count.
func (r WorkloadRule) Equal(other WorkloadRule) bool {
	return r.Issuer == other.Issuer && r.Account == other.Account && r.MaxSessionSeconds == other.MaxSessionSeconds &&
		slices.Equal(r.RequiredClaims(), other.RequiredClaims())
}

// Terms describes the rule as a list with one entry for each setting, such as "issuer prod" and "claim
// sub=system:serviceaccount:shop:web".
func (r WorkloadRule) Terms() []string {
	terms := []string{"issuer " + string(r.Issuer), "account " + string(r.Account)}
	for _, c := range r.RequiredClaims() {
		terms = append(terms, "claim "+c.String())
	}
	if r.MaxSessionSeconds != 0 {
		terms = append(terms, "sessions of at most "+(time.Duration(r.MaxSessionSeconds)*time.Second).String())
	}
	return terms
}

// WorkloadLogin is the part of a machine's record that lets pods or jobs connect as that machine, with their platform's token in
// place of a secret.
type WorkloadLogin struct {
	// ID is recorded in each session of the login. A changed rule gets a new ID, which closes the connections
	// that the old rule has admitted.
	ID   string `json:"id"`
	Name string `json:"name"`
	WorkloadRule

	// Audience selects the login. It is stored and not derived, because it contains the machine's handle, which can change.
	Audience string `json:"audience" doc:"The audience (aud claim) that a token must have. Tokens with any other audience are rejected."`

	NotBefore time.Time  `json:"not_before" doc:"Tokens that were issued before this time are rejected."`
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by" doc:"The public nkey of the admin who created this login rule, or 'direct' if an operator bypassed this API with the cluster's emergency key."` // nkey of the admin, or "direct"
	Ended     TokenEnd   `json:"ended,omitempty" doc:"Why this rule for logging in from pods or CI jobs has permanently stopped working. Omitted while it works."`
	EndedAt   *time.Time `json:"ended_at,omitempty" doc:"When this rule for logging in from pods or CI jobs stopped working. Omitted if it still works, or was restored from a backup."`
}

// ParseWorkloadName accepts the name of a workload login, which is unique among the logins of its machine.
func ParseWorkloadName(s string) (string, error) {
	if !isHandle(s) || resemblesSecret(s) {
		return "", E(Invalid, "invalid workload login name %s: use 1 to 32 characters from a-z 0-9 _ - and start with a letter",
			QuoteInput(s))
	}
	return s, nil
}

// Audience returns the audience of a new workload login with this issuer.
func (i Issuer) Audience(machine Handle, name string) string {
	return fmt.Sprintf("unibus://%s/%s/%s", i.Cluster, machine, name)
}

// WorkloadInfo describes a workload login. Its Ended and NotBefore also reflect what has happened to its machine.
type WorkloadInfo struct {
	WorkloadLogin
	NKey   string `json:"nkey" doc:"The public nkey of the machine user (service account) that pods or CI jobs log in as under this rule."` // of its machine
	Handle Handle `json:"handle" doc:"The username of the machine user (service account) that pods or CI jobs log in as under this rule."`
}

// String returns words such as "workload login k8s of billing for account shop".
func (w WorkloadInfo) String() string {
	return fmt.Sprintf("workload login %s of %s for account %s", w.Name, w.Handle, w.Account)
}

// WorkloadTest says what the auth service would do with a token.
type WorkloadTest struct {
	Admitted bool     `json:"admitted" doc:"True if a client would be allowed to log in with the token."`
	Passed   []string `json:"passed" doc:"The checks that the token passed, in the order they were run."`
	Failed   string   `json:"failed,omitempty" doc:"The first check that the token failed."`
	Reason   string   `json:"reason,omitempty" doc:"A code for the failure, as used in the audit log and metrics."`
	Detail   string   `json:"detail,omitempty" doc:"A one-sentence explanation of the failure."`
	Hint     string   `json:"hint,omitempty"`

	Temporary bool `json:"temporary,omitempty" doc:"True if the token failed for a temporary reason. A real client would be disconnected without an authorization error, so that it keeps retrying."`

	Login    *WorkloadInfo `json:"workload_login,omitempty" doc:"The login rule (workload login) that the token was checked against, which its aud claim selects."`
	Instance string        `json:"instance,omitempty" doc:"The pod or CI run that the token identifies."`
	Claims   []Claim       `json:"claims,omitempty" doc:"The tested token's claims that you can require in a rule for logging in from pods or CI jobs (a workload login)."`
}
