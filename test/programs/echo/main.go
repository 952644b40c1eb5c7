// Command echo is a test client that answers requests on the subject given as its argument. It runs until nats.go closes the
// connection permanently, and prints "reconnected" after each reconnect. testdata/echo has the same client in other languages.
//
// They all use their library's defaults, apart from unlimited reconnects, and read these environment variables:
//
//	NATS_URL       the addresses, separated by commas
//	NATS_CA        the file of the CA; without it, the program uses no TLS
//	NATS_PASSWORD  the password of the user app, or
//	NATS_NKEY      the file of a seed, whose public key is NATS_NKEY_PUBLIC, or
//	NATS_CREDS     a creds file
//	NATS_PERSIST   if set, adds the options that docs/programs/client-errors.md recommends for long-running clients
package main

import (
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
)

func main() {
	log.Fatal(respond(os.Args[1]))
}

func respond(subject string) error {
	options, err := optionsFromEnvironment()
	if err != nil {
		return err
	}
	closed := make(chan struct{})
	options = append(options,
		nats.ReconnectHandler(func(*nats.Conn) { log.Print("reconnected") }),
		nats.ClosedHandler(func(*nats.Conn) { close(closed) }),
	)
	nc, err := nats.Connect(os.Getenv("NATS_URL"), options...)
	if err != nil {
		return err
	}
	if _, err := nc.Subscribe(subject, func(m *nats.Msg) { _ = m.Respond(m.Data) }); err != nil {
		return err
	}
	<-closed
	return fmt.Errorf("closed: %w", nc.LastError())
}

func optionsFromEnvironment() ([]nats.Option, error) {
	options := []nats.Option{nats.MaxReconnects(-1)}
	if file := os.Getenv("NATS_CA"); file != "" {
		options = append(options, nats.RootCAs(file))
	}
	if password := os.Getenv("NATS_PASSWORD"); password != "" {
		options = append(options, nats.UserInfo("app", password))
	}
	if file := os.Getenv("NATS_NKEY"); file != "" {
		key, err := nats.NkeyOptionFromSeed(file)
		if err != nil {
			return nil, err
		}
		options = append(options, key)
	}
	if file := os.Getenv("NATS_CREDS"); file != "" {
		options = append(options, nats.UserCredentials(file))
	}
	if os.Getenv("NATS_PERSIST") != "" {
		options = append(options, nats.IgnoreAuthErrorAbort(), nats.PingInterval(5*time.Second), nats.FlusherTimeout(5*time.Second))
	}
	return options, nil
}
