package accounts

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const indirectWarning = "account other can read the requests that account stats sends to shop on prices.*"

// A rollout warns before it lets a third account read the requests to a shared service. The inventory is valid, the warning is
// true, and each of the three accounts shows it for as long as it is.
func TestIndirectShareIsAnnounced(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShareSite(t, serviceShare)
	both := []string{serviceShare, "from=shop to=other subjects=prices.>"}
	s.rollout(t, both, 0, "reload", indirectWarning, "Nothing was changed")
	s.want(t, 0, []string{"cluster", "reload", "--yes"}, indirectWarning)
	for _, account := range []string{"shop", "stats", "other"} {
		s.want(t, 0, []string{"account", "show", account}, indirectWarning)
	}
	respond(t, s.conn(t, 1, "shop"))
	overheard := subscribe(t, s.conn(t, 1, "other"), "prices.>")
	for _, node := range s.Nodes() {
		wantPrice(t, s.conn(t, node, "stats"))
	}
	nextMessage(t, overheard)

	s.rollout(t, both[:1], 0, "reload --yes")
	cluster.WaitFor(t, time.Minute, "the end of the warning", func() error {
		list, err := s.SDK(t, s.Admin).AppAccounts(t.Context(), bus.AppAccountQuery{})
		if strings.Contains(fmt.Sprintf("%#v", list), indirectWarning) {
			return errors.New("it is still shown")
		}
		return err
	})
}

// checkSharesAskFirst checks the commands that add shares on one machine. A refused one has changed nothing.
func checkSharesAskFirst(l localCluster) {
	const rows = "ACCOUNT_1=shop ACCOUNT_2=stats ACCOUNT_3=other SHARE_1='" + serviceShare + "'\n"
	importRows := func(more string) string {
		return "account import " + writeOldFile(l.t, l.t.TempDir(), "accounts.env", rows+more)
	}
	l.run(2, importRows("SHARE_2='from=shop to=other subjects=prices.>'"), indirectWarning, "needs --yes")
	l.run(1, "account show shop", "there is no account")
	l.run(0, importRows(""))
	l.run(2, importRows("SHARE_2='from=shop to=other subjects=news.>'"), "exists already", "--rename")

	const add = "share add shop other --subjects "
	l.run(2, add+"prices.> --quiet", indirectWarning, "needs --yes")
	l.run(0, add+"prices.> --yes", indirectWarning, "shared from")
	l.run(0, add+"prices.>", "shared already")
	l.run(0, add+"news.>", "shared from")
}
