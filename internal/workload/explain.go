package workload

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// check is one step of a decision, with the reasons for which a token fails it.
type check struct {
	name    string
	reasons []string
}

// checks are in the order of Decide. The last one has the reasons of package access, which concern the machine.
var checks = []check{
	{"form", []string{Malformed}},
	{"audience", []string{NoLogin}},
	{"issuer", []string{Issuer}},
	{"signature", []string{UnknownKey, Signature}},
	{"claims", []string{Claim}},
	{"login", []string{Ended, Restored}},
	{"times", []string{Lifetime, Expired, Early, Outdated}},
	{"machine", nil},
}

// Explain says what the auth service would do with a token, apart from the limits of connections and of their rate.
func Explain(state access.State, text string) bus.WorkloadTest {
	text = strings.TrimSpace(text)
	v := Decide(state, text)
	if v.Reason == "" {
		v = v.checkMachine(state)
	}
	out := bus.WorkloadTest{
		Admitted: v.Reason == "", Passed: []string{}, Reason: v.Reason, Detail: v.Detail, Hint: v.hint(state), Temporary: IsTemporary(v.Reason),
	}
	for _, c := range checks {
		if v.Reason != "" && (c.reasons == nil || slices.Contains(c.reasons, v.Reason)) {
			out.Failed = c.name
			break
		}
		out.Passed = append(out.Passed, c.name)
	}
	if v.Workload.ID != "" {
		out.Login = new(v.Machine.WorkloadInfo(v.Workload, state.Now))
	}
	if t, err := parseToken(text); err == nil {
		out.Instance = t.instance()
		out.Claims = bus.SortedClaims(listClaims("", t.claims))
	}
	return out
}

// checkMachine asks what the auth service asks after Decide.
func (v Verdict) checkMachine(state access.State) Verdict {
	a, _ := state.Access(v.Machine.Key)
	if a == nil {
		return v.fail("broken_record", "a record of %s cannot be read", v.Machine.Handle)
	}
	if isAdmitted, reason := a.Admitted(state.Now); !isAdmitted {
		return v.fail(reason, "%s is %s", v.Machine.Handle, reason)
	}
	switch _, reason := a.ForLogin(v.Login, state.Now); reason {
	case "":
		return v
	case Outdated:
		return v.fail(reason, "the token was issued before %s, when the login was created or its machine was interrupted",
			formatTime(v.Machine.OldestWorkloadToken(v.Workload)))
	default:
		return v.fail(reason, "%s cannot use account %s", v.Machine.Handle, v.Workload.Account)
	}
}

func (v Verdict) hint(state access.State) string {
	switch v.Reason {
	case "", Malformed:
		return ""
	case NoLogin:
		return "ask for a token with a listed audience: unibusctl workload list --verbose"
	case UnknownKey:
		if issuer, _ := state.Issuer(v.Workload.Issuer); issuer.Pasted {
			return bus.Command("if the issuer has new keys: unibusctl issuer set %s --keys FILE", issuer.Name)
		}
		return bus.Command("unibusctl issuer show %s", v.Workload.Issuer)
	case Issuer, Signature:
		return "unibusctl issuer list"
	case Claim, Ended, Restored:
		return bus.Command("unibusctl workload show %s %s", v.Machine.Handle, v.Workload.Name)
	case Lifetime:
		return "ask the platform for a shorter token"
	case Expired:
		return "the program must read its token again at each reconnect"
	case Early:
		return "correct the clock of the issuer or of the nodes"
	case Outdated:
		return "wait until the platform renews the token, or replace the pod"
	}
	return bus.Command("unibusctl user show %s", v.Machine.Handle)
}

// listClaims returns the claims of an object that a rule can name.
func listClaims(prefix string, object map[string]any) (claims []bus.Claim) {
	for name, value := range object {
		if inner, isObject := value.(map[string]any); isObject {
			claims = append(claims, listClaims(prefix+name+"/", inner)...)
			continue
		}
		for _, text := range matchableValues(prefix+name, value) {
			if c := (bus.Claim{Name: prefix + name, Value: text}); c.Validate() == nil {
				claims = append(claims, c)
			}
		}
	}
	return claims
}
