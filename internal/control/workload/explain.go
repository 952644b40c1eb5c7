package workload

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// check is one step of Decide, with the rejection reasons that mean that a token failed this step.
type check struct {
	name    string
	reasons []string
}

// checks lists the steps in the order in which Decide runs them. The last step covers all other reasons, which come
// from package access and concern the machine user.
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

// Explain reports whether the auth service would accept a workload's JWT, which checks the token passes, and which one
// it fails. It doesn't consider the limits on the number or rate of connections.
func Explain(state access.State, jwt string) bus.WorkloadTest {
	jwt = strings.TrimSpace(jwt)
	verdict := decideLogin(state, jwt)
	return describe(state, jwt, verdict, verdict.hint(state))
}

// ExplainInAccount is like Explain, but treats the workload logins of other application accounts as absent. Its hints
// suit the account's owners.
func ExplainInAccount(state access.State, account bus.AppAccount, jwt string) bus.WorkloadTest {
	jwt = strings.TrimSpace(jwt)
	verdict := decideLogin(state, jwt)
	if verdict.Workload.ID != "" && verdict.Workload.Account != account {
		verdict = unknownAudience(verdict.Workload.Audience)
	}
	return describe(state, jwt, verdict, verdict.ownerHint(state, account))
}

// decideLogin is like Decide, and also checks the machine user's access.
func decideLogin(state access.State, jwt string) Verdict {
	verdict := Decide(state, jwt)
	if verdict.Reason != "" {
		return verdict
	}
	return verdict.checkMachineUser(state)
}

// describe returns the verdict about a token in the API's form.
func describe(state access.State, jwt string, verdict Verdict, hint string) bus.WorkloadTest {
	result := bus.WorkloadTest{
		Admitted: verdict.Reason == "", Passed: []string{}, Reason: verdict.Reason, Detail: verdict.Detail, Hint: hint, Temporary: IsTemporary(verdict.Reason),
	}

	// List the checks that passed, which are those before the one that failed. Each check lists the rejection reasons
	// that it can produce. The last one lists none, and catches all other reasons.
	for _, step := range checks {
		if verdict.Reason != "" && (step.reasons == nil || slices.Contains(step.reasons, verdict.Reason)) {
			result.Failed = step.name
			break
		}
		result.Passed = append(result.Passed, step.name)
	}

	if verdict.Workload.ID != "" {
		result.Login = new(verdict.Machine.WorkloadInfo(verdict.Workload, state.Now))
	}
	if t, err := parseToken(jwt); err == nil {
		result.Instance = t.instance()
		result.Claims = bus.SortedClaims(listClaims("", t.claims))
	}
	return result
}

// checkMachineUser runs the checks that the auth service makes after Decide has accepted a workload's token: that the
// user as whom the workload logs in (v.Machine) is active and may use the account. It returns v with a rejection reason
// if one fails.
func (v Verdict) checkMachineUser(state access.State) Verdict {
	userAccess, _ := state.Access(v.Machine.Key)
	if userAccess == nil {
		return v.fail("broken_record", "a record of %s cannot be read", v.Machine.Handle)
	}
	if isAdmitted, reason := userAccess.Admitted(state.Now); !isAdmitted {
		return v.fail(reason, "%s is %s", v.Machine.Handle, reason)
	}

	switch _, reason := userAccess.ForLogin(v.Login, state.Now); reason {
	case "":
		return v
	case Outdated:
		return v.fail(reason, "the token was issued before %s, when the login was created or its machine was interrupted",
			formatTime(v.Machine.OldestWorkloadToken(v.Workload)))
	default:
		return v.fail(reason, "%s cannot use account %s", v.Machine.Handle, v.Workload.Account)
	}
}

// hint suggests what an admin should do about v's rejection reason. It returns "" if the token was accepted or is
// malformed.
func (v Verdict) hint(state access.State) string {
	switch v.Reason {
	case "", Malformed:
		return ""
	case NoLogin:
		return "ask for a token with a listed audience: unibusctl workload list --verbose"
	case UnknownKey:
		if issuer, _ := state.Issuer(v.Workload.Issuer); issuer.Pasted {
			// The issuer's keys were entered manually, so they aren't fetched automatically.
			return bus.Command("if the issuer has new keys: unibusctl issuer set %s --keys FILE", issuer.Name)
		}
		return bus.Command("if the issuer has new keys: unibusctl issuer set %s --fetch", v.Workload.Issuer)
	case Issuer, Signature:
		return "unibusctl issuer list"
	case Claim, Ended, Restored: // a claim doesn't match, or the workload login is no longer valid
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

// ownerHint is like hint, but names only commands that an owner of account may run.
func (v Verdict) ownerHint(state access.State, account bus.AppAccount) string {
	switch v.Reason {
	case NoLogin:
		return bus.Command("ask for a token with a listed audience: unibusctl workload list --verbose --account %s", account)
	case UnknownKey:
		return "if issuer " + string(v.Workload.Issuer) + " has new keys, ask an admin to update them"
	case Claim, Ended, Restored:
		return bus.Command("unibusctl workload list --verbose --account %s", account)
	case "", Malformed, Issuer, Signature, Lifetime, Expired, Early, Outdated:
		return v.hint(state)
	}
	return bus.Command("unibusctl user show %s --account %s", v.Machine.Handle, account)
}

// listClaims flattens a token's claims into the name and value pairs that a workload rule could require. The names of
// nested claims are joined with "/", and prefix is the path to object.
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
