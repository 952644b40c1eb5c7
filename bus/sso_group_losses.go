package bus

import "fmt"

// GroupLoss is a grant of a single sign-on group that a member does not get, because the grant of another of their
// groups takes precedence. The permissions of groups are not merged.
type GroupLoss struct {
	Lost        AccountAccess
	Group       string
	OverruledBy string
}

// String returns words such as "in account shop, a member of analysts and dev loses the grant of dev: subscribe-only".
func (l GroupLoss) String() string {
	return fmt.Sprintf("in account %s, a member of %s and %s loses the grant of %s: %s",
		l.Lost.Account, l.OverruledBy, l.Group, l.Group, l.Lost.AccountRights)
}
