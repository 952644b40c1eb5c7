package consequence

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// DescribeWithdrawnKeys says which tokens stop working if an issuer gets the settings next. It returns "" if none do.
func DescribeWithdrawnKeys(have bus.IssuerInfo, next bus.IssuerSettings) string {
	pasted, err := bus.ParseIssuerKeys([]byte(next.Keys))
	if err != nil || have.Logins == 0 { // without pasted keys, the present ones stay until a fetch
		return ""
	}
	withdrawn := slices.DeleteFunc(slices.Clone(have.Keys), func(old bus.IssuerKey) bool {
		return slices.ContainsFunc(pasted, func(k bus.IssuerKey) bool { return k.ID == old.ID && bytes.Equal(k.Public, old.Public) })
	})
	if len(withdrawn) == 0 {
		return ""
	}
	return fmt.Sprintf("tokens signed with key %s stop working for %s of issuer %s",
		strings.Join(bus.IssuerKeyIDs(withdrawn), " or "), term.Pluralize(have.Logins, "workload login"), have.Name)
}
