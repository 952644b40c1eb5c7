// Command unibus-crowd runs many nats.go clients with one subscription each, until it is killed. They use the default settings,
// except that they never run out of reconnect attempts.
//
// Each line of the input starts one client, and contains a token or USER:PASSWORD. Five times a second, the command prints how many
// clients are connected, followed by the totals of disconnects, clients that gave up, rejected logins and opened sockets.
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
)

// concurrentLogins keeps the first logins from overloading the cluster.
const concurrentLogins = 4

type crowd struct {
	servers string
	options []nats.Option

	connected, drops, gaveUp, refusals, sockets atomic.Int64
}

func main() {
	var c crowd
	flag.StringVar(&c.servers, "servers", "", "comma-separated NATS URLs")
	ca := flag.String("ca", "", "CA certificate")
	followsGuide := flag.Bool("guide", false, "use the options in docs/programs/account-logins.md")
	flag.Parse()
	trust, err := sys.TLSConfig(*ca)
	if err != nil {
		log.Fatal(err)
	}
	c.options = []nats.Option{nats.Secure(trust), nats.MaxReconnects(-1)}
	if *followsGuide {
		c.options = append(c.options, nats.IgnoreAuthErrorAbort(), nats.PingInterval(5*time.Second), nats.FlusherTimeout(5*time.Second))
	}
	go c.connectAll(bufio.NewScanner(os.Stdin))
	for range time.Tick(200 * time.Millisecond) {
		fmt.Println(c.connected.Load(), c.drops.Load(), c.gaveUp.Load(), c.refusals.Load(), c.sockets.Load())
	}
}

func (c *crowd) connectAll(lines *bufio.Scanner) {
	turns := make(chan struct{}, concurrentLogins)
	for lines.Scan() {
		login := nats.Token(lines.Text())
		if user, password, hasUser := strings.Cut(lines.Text(), ":"); hasUser {
			login = nats.UserInfo(user, password)
		}
		turns <- struct{}{}
		go func() {
			for err := c.connect(login); err != nil; err = c.connect(login) {
				c.countRefusal(nil, err)
				<-time.After(100 * time.Millisecond)
			}
			<-turns
		}()
	}
}

func (c *crowd) connect(login nats.Option) error {
	isConnected := false // nats.go calls a connection's handlers one at a time
	onConnect := func(*nats.Conn) {
		isConnected = true
		c.connected.Add(1)
	}
	onDisconnect := func(*nats.Conn, error) {
		if isConnected {
			isConnected = false
			c.connected.Add(-1)
			c.drops.Add(1)
		}
	}
	nc, err := nats.Connect(c.servers, append([]nats.Option{
		login, nats.SetCustomDialer(&tidyDialer{opened: &c.sockets}),
		nats.ConnectHandler(onConnect), nats.ReconnectHandler(onConnect), nats.DisconnectErrHandler(onDisconnect),
		nats.ClosedHandler(func(*nats.Conn) { c.gaveUp.Add(1) }), nats.ReconnectErrHandler(c.countRefusal),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
	}, c.options...)...)
	if err == nil {
		_, err = nc.Subscribe("pod."+nats.NewInbox(), func(*nats.Msg) {})
	}
	return err
}

func (c *crowd) countRefusal(_ *nats.Conn, err error) {
	if errors.Is(err, nats.ErrAuthorization) {
		c.refusals.Add(1)
	}
}

// tidyDialer closes a client's last socket before it opens the next. nats.go leaves the socket of a failed attempt to the garbage
// collector, so this process would run out of files, which would ease the storm.
type tidyDialer struct {
	last   net.Conn
	opened *atomic.Int64
}

func (d *tidyDialer) Dial(network, address string) (_ net.Conn, err error) {
	if d.last != nil {
		_ = d.last.Close()
	}
	if d.last, err = (&net.Dialer{Timeout: nats.DefaultTimeout}).Dial(network, address); err == nil {
		d.opened.Add(1)
	}
	return d.last, err
}
