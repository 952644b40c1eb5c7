package proxy

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"

	"unibus.internal/internal/control/record"
)

func relayAll(in io.Reader, filter lineFilter) (string, error) {
	var out strings.Builder
	err := relay(&sink{conn: &out, buffers: newBufferPool()}, newSource(in), nil, filter)
	return out.String(), err
}

func TestFirstLineMustBeNATS(t *testing.T) {
	for line, want := range map[string]error{
		"CONNECT {}\r\n":                      nil,
		"connect{\"verbose\":false}\n":        nil,
		"CONNECT {\"name\":\"a HTTP/2\"}\r\n": nil,
		"pub a 2\r\n":                         nil,
		"PING\n":                              nil,
		"POST / HTTP/1.1\r\n":                 errHTTP,
		"SUB /a HTTP/1.1\r\n":                 errHTTP,
		"CONNECT host:1 HTTP/1.1\r\n":         errHTTP,
		"PRI * HTTP/2.0\r\n":                  errHTTP,
		"\r\n":                                errNotNATS,
		"\x16\x03\x01\n":                      errNotNATS,
		"PUB a -1\r\n":                        errNotNATS,
		"CONNECT {\r\n":                       errBadConnect,
	} {
		if _, err := parseFirstLine([]byte(line)); !errors.Is(err, want) {
			t.Errorf("first line %q: %v, want %v", line, err, want)
		}
	}
}

func TestProgramCannotLogInAgain(t *testing.T) {
	for sent, want := range map[string]string{
		"PING\r\ncOnNeCt{\"user\":\"sys\"}\r\nPING\r\n": "PING\r\n" + noOpLine + "PING\r\n",
		"PUB a 10\r\nCONNECT {}\r\n":                    "PUB a 10\r\nCONNECT {}\r\n",
		"PING\r\nPUB a\r 20\nhi\r\nCONNECT {}\r\n":      "PING\r\n",
		"INFO {}\r\nPING\r\n":                           "",
		"SUB " + strings.Repeat("a", 9000) + " 1\r\n":   "",
	} {
		if got, _ := relayAll(strings.NewReader(sent), validateClientLine); got != want {
			t.Errorf("for %.60q the node gets %.60q, want %q", sent, got, want)
		}
	}
}

func TestLongestTokenFitsBesideAnyName(t *testing.T) {
	options := clientOptions{Name: strings.Repeat("<é", 2000), Lang: strings.Repeat("l", 99), Version: strings.Repeat("1", 99)}
	line := formatConnect(options, loginFields{Account: "APP_" + strings.Repeat("a", 32), Token: strings.Repeat("t", record.MaxWorkloadTokenSize)})
	if len(line) > 4096 {
		t.Errorf("the CONNECT has %d bytes", len(line))
	}
}

func TestProgramGetsFilteredLinesOfItsNode(t *testing.T) {
	const info = `INFO {"max_payload":9,"ldm":true,"Connect_URLs":["n2:4250"],"tls_required":true,"nonce":"n"}` + "\r\n"
	const shown = `INFO {"server_id":"","server_name":"","version":"","go":"","proto":0,"headers":false,"max_payload":9,"ldm":true,"host":"","port":0}` + "\r\n"
	const denied = "-ERR 'Permissions Violation for Publish to \"a\"'\r\n"
	for _, c := range []struct {
		wantsInfo  bool
		sent, want string
	}{
		{true, info + "PONG\r\n" + info, "PONG\r\n" + shown + shown},
		{false, "PONG\r\n" + info + "PONG\r\n", "PONG\r\nPONG\r\n"},
		{true, "MSG a 1 7\r\nINFO {}\r\n", "MSG a 1 7\r\nINFO {}\r\n"},
		{true, denied + "-ERR 'User Authentication Expired'\r\n", denied},
	} {
		f := nodeFilter{wantsInfo: c.wantsInfo, onError: func(serverError) {}}
		if got, _ := relayAll(strings.NewReader(c.sent), f.filterLine); got != c.want {
			t.Errorf("for %q the program gets\n%q, want\n%q", c.sent, got, c.want)
		}
	}
}

// hasLogin reports whether nats-server would find a CONNECT in text.
func hasLogin(text string) bool {
	for text != "" {
		if text[0] == 'C' || text[0] == 'c' {
			return true
		}
		var line string
		line, text, _ = strings.Cut(text, "\n")
		if strings.Contains(line, "\r") { // the server drops the last byte, wherever the CR is
			line = line[:len(line)-1]
		}
		if upper := strings.ToUpper(line); strings.HasPrefix(upper, "PUB") || strings.HasPrefix(upper, "HPUB") {
			words := strings.Fields(line)
			size, err := strconv.Atoi(words[len(words)-1])
			if err != nil || size < 0 || size > len(text)-2 {
				return false
			}
			text = text[size+2:]
		}
	}
	return false
}

// Whatever a program sends, and however it is split, the node gets no login but the proxy's.
func FuzzProgram(f *testing.F) {
	f.Add("CONNECT {\"USER\":\"sys\",\"pass\":\"x\",\"jwt\":\"x\",\"name\":\"\\r\\n\"}\r\nPUB a 2\r\nhi\r\nconnect{}\n")
	f.Add("HPUB a b 12 14\r\nNATS/1.0\r\n\r\nhi\r\nSUB a 1\nPUB a\r 20\nhi\r\nCONNECT {}\r\n")
	f.Add("POST / HTTP/1.1\r\n\r\nPUB a 0\r\n\r\n")
	f.Fuzz(func(t *testing.T, sent string) {
		whole, _ := relayAll(strings.NewReader(sent), validateClientLine)
		split, _ := relayAll(iotest.OneByteReader(strings.NewReader(sent)), validateClientLine)
		if whole != split || hasLogin(whole) {
			t.Fatalf("the node gets %q, or byte by byte %q", whole, split)
		}
		first, _, _ := strings.Cut(sent, "\n")
		options, err := parseFirstLine([]byte(first + "\n"))
		if err != nil {
			return
		}
		line := formatConnect(options, loginFields{Account: "APP_shop"})
		type login struct {
			User, Pass, JWT, NKey, Sig, Account string
			Token                               string `json:"auth_token"`
		}
		var got login
		err = json.Unmarshal(line[len("CONNECT"):], &got)
		if err != nil || got != (login{User: "APP_shop"}) || len(line) > maxConnectSize || bytes.Count(line, []byte("\n")) != 1 {
			t.Fatalf("the node gets %q", line)
		}
	})
}

// Whatever a node sends, the program gets the same however it is split.
func FuzzNode(f *testing.F) {
	f.Add("INFO {\"connect_urls\":[\"a\"]}\r\nPONG\r\nMSG a 1 2\r\nhi\r\n-ERR 'Stale Connection'\r\n")
	f.Fuzz(func(t *testing.T, sent string) {
		first := nodeFilter{wantsInfo: true, onError: func(serverError) {}}
		second := first
		whole, _ := relayAll(strings.NewReader(sent), first.filterLine)
		split, _ := relayAll(iotest.OneByteReader(strings.NewReader(sent)), second.filterLine)
		if whole != split {
			t.Fatalf("the program gets %q, or byte by byte %q", whole, split)
		}
	})
}
