package connlimit

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// A server's quick response keeps its known limits current, but not once its configuration has changed.
func TestLimitsFollowTheConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New()
		respond := func(digest, rest string) {
			l.handleResponse(fmt.Appendf(nil, `{"server":{"id":"A","metadata":{"unibus_config":%q}}%s}`, digest, rest))
		}
		const lists = `,"data":{"mappings":{"unibus_accounts":[{"subject":"=shop:1:1:1:1:100"}]}}`

		for i, step := range []struct {
			digest, rest string
			isCurrent    bool
		}{{"1", "", false}, {"1", lists, true}, {"1", "", true}, {"2", "", false}, {"2", lists, true}} {
			<-time.After(2 * maxLimitAge)
			respond(step.digest, step.rest)
			if got := l.TryAdmit(Login{Client: Client{"A", uint64(i + 1)}, Holder: Holder{Account: "shop"}}); got != step.isCurrent {
				t.Errorf("after response %d, a login is admitted without waiting: %t", i+1, got)
			}
		}
		<-time.After(time.Second) // for the last ping
	})
}
