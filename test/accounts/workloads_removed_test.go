package accounts

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// workload test agrees with the servers about a token whose account they no longer have.
func TestWorkloadTestFailsARemovedAccount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newCIWorld(startLoginWorld(t, cluster.Options{Long: true}))
	token := w.newJob("orphan").token()
	test := "workload test " + w.writeFile("token", token)
	w.run(0, test, "times, machine")

	w.RenderAccounts("billing")
	w.ReloadServer(1)
	w.run(0, test, "account shop is missing on n1")
	w.run(0, "acl can-i orphan publish a --account shop", "account shop is missing on n1")

	w.SetAccounts("billing")
	w.wantRefused("a removed account", tokenOf(token))
	w.run(1, test, "no server has account shop")
	w.run(1, "--direct "+test, "no server has account shop")
}
