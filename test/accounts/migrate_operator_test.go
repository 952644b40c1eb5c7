package accounts

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/test/external"
)

// jwtSigner is an operator, an account, or one of their signing keys.
type jwtSigner struct {
	t      *testing.T
	pair   nkeys.KeyPair
	public string
}

func newJWTSigner(t *testing.T, kind nkeys.PrefixByte) jwtSigner {
	pair, err := nkeys.CreatePair(kind, nkeys.AlgEd25519)
	noError(t, err)
	public, err := pair.PublicKey()
	noError(t, err)
	return jwtSigner{t, pair, public}
}

func (s jwtSigner) sign(claims jwt.Claims) string {
	text, err := claims.Encode(s.pair)
	noError(s.t, err)
	return text
}

// checkOperatorModeMoves moves users with their own rights, with defaults and with a scoped key, and imports with and without a
// valid token. Those whom the old server refuses stay out.
func checkOperatorModeMoves(l localCluster, server string) {
	t := l.t
	dir := t.TempDir()
	operator := newJWTSigner(t, nkeys.PrefixByteOperator)
	factory := newJWTSigner(t, nkeys.PrefixByteAccount)
	office := newJWTSigner(t, nkeys.PrefixByteAccount)
	scoped := newJWTSigner(t, nkeys.PrefixByteAccount)
	addUser := func(name string, signer, account jwtSigner, edit func(*jwt.UserClaims)) oldUser {
		u := newKeyUser(t, name)
		claims := jwt.NewUserClaims(u.publicKey())
		claims.Name = name
		if signer.public != account.public {
			claims.IssuerAccount = account.public
		}
		edit(claims)
		u.jwt = signer.sign(claims)
		seed, _ := u.key.Seed() // the pair has one
		creds, err := jwt.FormatUserConfig(u.jwt, seed)
		noError(t, err)
		writeOldFile(t, dir, name+".creds", string(creds))
		return u
	}
	plain := func(*jwt.UserClaims) {}
	tagged := func(tags ...string) func(*jwt.UserClaims) {
		return func(c *jwt.UserClaims) {
			c.SetScoped(true)
			c.Tags.Add(tags...)
		}
	}
	old := oldInstallation{accounts: [][]oldUser{{
		addUser("foreman", factory, factory, func(c *jwt.UserClaims) { c.Pub.Allow.Add(">") }),
		addUser("worker", factory, factory, plain),
		addUser("helpdesk", factory, factory, func(c *jwt.UserClaims) {
			c.Sub.Allow.Add("a.>", "b.> q1")
			c.Resp = &jwt.ResponsePermission{MaxMsgs: 2}
			c.Expires = time.Now().Add(time.Hour).Unix()
		}),
		addUser("a", scoped, factory, tagged("line:a", "line:b")),
		addUser("b", scoped, factory, tagged()),
	}, {addUser("clerk", office, office, plain)}}}
	refused := []oldUser{
		addUser("revoked", factory, factory, plain),
		addUser("expired", factory, factory, func(c *jwt.UserClaims) { c.Expires = time.Now().Add(-time.Hour).Unix() }),
		addUser("unsigned", office, factory, plain),
		addUser("greedy", scoped, factory, func(c *jwt.UserClaims) { c.Pub.Allow.Add(">") }),
	}

	exporter := jwt.NewAccountClaims(factory.public)
	exporter.Name = "Factory"
	exporter.DefaultPermissions.Pub.Allow.Add("b.>")
	exporter.DefaultPermissions.Sub.Deny.Add("a.b.>")
	exporter.Revoke(refused[0].publicKey())
	scope := jwt.NewUserScope()
	scope.Key = scoped.public
	scope.Template.Pub.Allow.Add("{{name()}}.>")
	scope.Template.Sub.Allow.Add("a.{{tag(line)}}.>")
	exporter.SigningKeys.AddScopedSigner(scope)
	exporter.Exports.Add(&jwt.Export{Subject: "a.>", Type: jwt.Stream}, &jwt.Export{Subject: "b.>", Type: jwt.Stream, TokenReq: true})
	activation := jwt.NewActivationClaims(office.public)
	activation.ImportSubject = "b.a.>"
	activation.ImportType = jwt.Stream
	importer := jwt.NewAccountClaims(office.public)
	importer.Name = "Office"
	importer.Imports.Add(
		&jwt.Import{Account: factory.public, Subject: "a.*.b", LocalSubject: "factory.$1", Type: jwt.Stream},
		&jwt.Import{Account: factory.public, Subject: "b.a.>", Token: factory.sign(activation), Type: jwt.Stream},
		&jwt.Import{Account: factory.public, Subject: "b.b.>", Type: jwt.Stream},
		&jwt.Import{Account: factory.public, Subject: "c.>", Type: jwt.Stream},
	)
	writeOldFile(t, dir, "operator.jwt", operator.sign(jwt.NewOperatorClaims(operator.public)))
	conf := writeOldFile(t, dir, "nats-server.conf", fmt.Sprintf("operator: %q\nresolver: MEMORY\nresolver_preload {\n%s: %s\n%s: %s\n}\n",
		dir+"/operator.jwt", factory.public, operator.sign(exporter), office.public, operator.sign(importer)))

	address := external.StartPlainNATS(t, server, conf)
	m := l.moveAccess(conf + " " + dir + " --from nats://" + address + " --from-creds " + dir + "/clerk.creds")
	m.compareRights(old, address)
	for _, u := range refused {
		nc, err := nats.Connect(address, u.login())
		if nc.Close(); err == nil || m.handleOf(u) != "" {
			t.Errorf("%s: the old server says %v, and the plan calls them %q", u.name, err, m.handleOf(u))
		}
	}
	m.run(0, "access export", "expires: ")
}
