package consequence

import (
	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// DescribeWithdrawal returns the sentences that say what withdrawing an invite does.
func DescribeWithdrawal(invite bus.InviteInfo) string {
	if invite.Reusable == nil {
		return "Nobody can join with it any more. You can create another invite, but you will have to send them its new command."
	}

	text := "Its token stops working permanently, so no new or rebuilt host can join with it."
	if invite.Uses > 0 {
		text += " It has been used " + wording.Pluralize(invite.Uses, "time") + ", and hosts that have joined keep their access."
	}
	return text
}
