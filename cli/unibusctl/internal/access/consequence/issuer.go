package consequence

import (
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// DescribeWithdrawnKeys returns a sentence about the signing keys that an issuer of workload tokens loses if it gets
// the settings next. It returns "" if no workload login is affected.
func DescribeWithdrawnKeys(current bus.IssuerInfo, next bus.IssuerSettings) string {
	newKeys, err := bus.ParseIssuerKeys([]byte(next.Keys))
	if err != nil || current.Logins == 0 { // if next lists no keys, the current ones stay until the next fetch
		return ""
	}

	withdrawn := current.KeysMissingFrom(newKeys)
	if len(withdrawn) == 0 {
		return ""
	}

	return fmt.Sprintf("tokens signed with key %s stop working for %s of issuer %s, and their connections are closed",
		strings.Join(record.IssuerKeyIDs(withdrawn), " or "), wording.Pluralize(current.Logins, "workload login"), current.Name)
}
