package ui

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// checkShares checks that both accounts list a share.
func (s *shopSuite) checkShares(t *testing.T) {
	c := inFront(t, s.adminPage)
	for account, side := range map[string]string{"shop": "exported to stats", "stats": "imported from shop"} {
		c.visit("accounts/"+account+"//access", side)
		c.wantTexts("#shares code", "sales.>", "shop.sales.>")
	}
}

// checkWorkloads checks that the page names the pod of a connection, and closes it with a revoke of its workload login.
func (s *shopSuite) checkWorkloads(t *testing.T) {
	const issuer, subject = "https://127.0.0.1:1", "system:serviceaccount:shop:mailer" // with pasted keys, nothing is fetched
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	noFailure(t, err)
	public := jose.JSONWebKey{Key: key.Public(), KeyID: "one", Algorithm: string(jose.ES256), Use: "sig"}
	s.runAs(t, s.alice, "credential", "create", "mailer", "--account", "shop")
	s.MustAdminRequest(t, "PUT", "/v1/issuers/k8s", dict{"url": issuer, "keys": toJSON(dict{"keys": []jose.JSONWebKey{public}})})
	s.MustAdminRequest(t, "PUT", "/v1/users/mailer/workloads/pods", dict{
		"issuer": "k8s", "app_account": "shop", "claims": []bus.Claim{{Name: "sub", Value: subject}},
	})
	c := inFront(t, s.adminPage)
	c.visit("accounts", "Issuers of workload logins")
	c.wantTexts("#issuers tbody tr > *", "k8s", issuer, "1, pasted", "1")
	c.visit("people/mailer", "sub="+subject)

	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "one"}}, nil)
	noFailure(t, err)
	audience := c.Eval(`document.querySelectorAll("#workloads code")[1].textContent`)
	var nc *nats.Conn
	cluster.WaitFor(t, consoleTimeout, "the pod's login", func() error {
		now := time.Now().Unix()
		signed, err := signer.Sign([]byte(toJSON(dict{
			"iss": issuer, "sub": subject, "aud": audience, "iat": now, "exp": now + 600,
			"kubernetes.io": dict{"namespace": "shop", "pod": dict{"name": "mailer-7d9f"}},
		})))
		noFailure(t, err)
		token, err := signed.CompactSerialize()
		noFailure(t, err)
		nc, err = nats.Connect(s.NATSURL(1), nats.RootCAs(s.CA()), nats.Token(token), nats.NoReconnect())
		return err
	})
	defer nc.Close()
	c.see("pod shop/mailer-7d9f")
	s.checkLook(t, s.adminPage, "workload", 1000)
	c.click("#workloads .acts button")
	c.see("1 open connection will be closed.")
	c.click("dialog[open] .main")
	c.wantTexts("#workloads tbody th", "shop pods revoked")
	c.wantCount("#connections tbody tr", 0)
}
