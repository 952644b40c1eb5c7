package streamaudit

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

var (
	aliceKey = fixedKey(1)
	bobKey   = fixedKey(2)
)

func fixedKey(seed byte) string {
	private := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
	return bus.UserKey(private[ed25519.SeedSize:]).NKey()
}

func callerLine(account, nkey string) string {
	return fmt.Sprintf(`Nats-Request-Info: {"host":"192.0.2.7","acc":%q,"user":%q,"name":"job","server":"n1"}`, account, nkey)
}

// delivery is what the server sends for a request of alice in shop, who has sent ownHeader.
func delivery(subject, ownHeader, body string) string {
	header := "NATS/1.0\r\n" + ownHeader + callerLine("APP_shop", aliceKey) + "\r\n\r\n"
	return fmt.Sprintf("HMSG %s 1 _R_.x %d %d\r\n%s%s\r\n", subject, len(header), len(header)+len(body), header, body)
}

func parseAll(protocol string) (requests []request, sent string) {
	var parser requestParser
	var out bytes.Buffer
	_ = readMessages(struct {
		io.Reader
		io.Writer
	}{strings.NewReader(protocol), &out}, func(m message) {
		if r, ok := parser.parse(m); ok {
			requests = append(requests, r)
		}
	})
	return requests, out.String()
}

// Whatever header a program sends, the caller is the one that the server has added.
func TestCallerCannotBeForged(t *testing.T) {
	bob := callerLine("APP_shop", bobKey)
	for name, ownHeader := range map[string]string{
		"none":                   "",
		"an ordinary one":        "Traceparent: 00-1\r\n",
		"the same name":          bob + "\r\n",
		"a line without a colon": "broken\r\n",
		"a very long one":        "A: " + strings.Repeat("b", 3*maxLineSize) + "\r\n",
	} {
		requests, _ := parseAll(delivery(deletePrefix+"ORDERS", ownHeader, ""))
		if len(requests) != 1 || requests[0].nkey != aliceKey || requests[0].stream != "ORDERS" || requests[0].account != "shop" {
			t.Errorf("%s: %+v", name, requests)
		}
	}
}

func TestEntriesOfRequests(t *testing.T) {
	requests, sent := parseAll("INFO {}\r\nPING\r\n" +
		delivery(purgePrefix+"KV_carts", "", `{"filter":"$KV.carts.secret-key"}`) +
		strings.Replace(delivery(deletePrefix+"ROOM_ops", "", ""), `"APP_shop"`, `"BUS"     `, 1) +
		delivery(purgePrefix+"ORDERS", "", `{"filter":">"}`) +
		delivery(purgePrefix+"BIG", "", strings.Repeat(" ", 100_000)) +
		"MSG " + deletePrefix + "X 1 0\r\n\r\n" +
		delivery(deletePrefix+"ORDERS", "", ""))
	got := ""
	for _, r := range requests {
		e := r.entry(time.Time{}, 0)
		got += e.Action + ": " + e.Detail + "\n"
	}
	const want = `stream.purge: account shop, with a filter or limit, stream KV_carts, client "job"
stream.purge: account shop, stream ORDERS, client "job"
stream.purge: account shop, stream BIG, client "job"
stream.delete: account shop, stream ORDERS, client "job"
`
	if got != want || sent != "PONG\r\n" {
		t.Errorf("entries:\n%s\nsent %q", got, sent)
	}
}

func FuzzReadMessages(f *testing.F) {
	f.Add(delivery(purgePrefix+"ORDERS", "A: b\r\n", `{"keep":1}`))
	f.Add("HMSG a 1 5 2\r\nMSG a 1 -1\r\n-ERR 'x'\r\n")
	f.Fuzz(func(t *testing.T, protocol string) {
		requests, _ := parseAll(protocol)
		for _, r := range requests {
			if r.account == "" || len(r.stream) > maxStreamName {
				t.Errorf("%+v", r)
			}
		}
	})
}
