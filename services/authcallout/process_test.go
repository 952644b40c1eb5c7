package main

import (
	"bufio"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/services/authcallout/internal/callout"
)

// A slow server may deny a client without a key and time out on an unknown key. That does not prove that it lacks the
// auth callout.
func TestUnansweredProbeIsNotADenial(t *testing.T) {
	web := httptest.NewTLSServer(nil) // only its certificate is used
	defer web.Close()
	ca := filepath.Join(t.TempDir(), "ca.crt")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	err = errors.Join(err, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw}), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	const no = "-ERR 'Authorization Violation'\r\n"
	answers := map[bool][]string{false: {no, no}, true: {"", no}} // true: to clients with a key
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			fmt.Fprint(c, `INFO {"nonce":"x","auth_required":true,"tls_required":true}`+"\r\n")
			c = tls.Server(c, web.TLS)
			connect, _ := bufio.NewReader(c).ReadString('\n')
			key := strings.Contains(connect, `"nkey":"U`)
			fmt.Fprint(c, answers[key][0])
			answers[key] = answers[key][1:]
			_ = c.Close()
		}
	}()

	issuer, _ := nkeys.CreateAccount(nkeys.AlgEd25519)
	curve, _ := nkeys.CreateCurveKeys(nkeys.AlgX25519)
	seed, _ := issuer.Seed()
	secret, _ := curve.Seed()
	keys, err := callout.ParseKeys(seed, secret)
	if err != nil {
		t.Fatal(err)
	}
	service, err := callout.New(callout.Config{Keys: []callout.Keys{keys}, TTL: time.Hour, Now: time.Now})
	if err != nil {
		t.Fatal(err)
	}
	p := &process{cfg: config{natsURL: "tls://" + ln.Addr().String(), caFile: ca}, service: service}
	unknownUser, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	pub, _ := unknownUser.PublicKey()
	for _, want := range []bool{false, true} {
		if admitted, refused := p.probe(pub, unknownUser); admitted || refused != want {
			t.Errorf("admitted %v, refused %v, want only refused %v", admitted, refused, want)
		}
	}
}
