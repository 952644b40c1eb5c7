package network

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"path/filepath"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// tunnelDialer gives nats.go, which knows no proxies, a connection from the Outsider through one.
type tunnelDialer struct {
	ctx      context.Context
	outsider *cluster.Outsider
	proxy    *url.URL
}

func (d tunnelDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := d.outsider.DialContext(d.ctx, network, d.proxy.Host)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(conn, "CONNECT %s HTTP/1.1\r\nHost: %[1]s\r\nProxy-Authorization: Basic %s\r\n\r\n", address,
		base64.StdEncoding.EncodeToString([]byte(d.proxy.User.String())))
	_, err = http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: http.MethodConnect}) //nolint:bodyclose // it is the tunnel
	return conn, err
}

// checkConsumer reads the durable room with a JetStream consumer of the stock library, as the user of a machine.
func (w world) checkConsumer(m machine, outsider *cluster.Outsider, front external.Front, proxy string) {
	t := w.T
	user, err := team.PersonFromKeyPair("haproxy", team.ReadKeyPair(t, filepath.Join(m.home, "unibus", "haproxy", "identity.nk")))
	if err != nil {
		t.Fatal(err)
	}
	proxyURL, _ := url.Parse(proxy)
	nc, err := nats.Connect("wss://"+front.Address()+"/nats",
		append(user.Options(front.Cert), nats.SetCustomDialer(tunnelDialer{t.Context(), outsider, proxyURL}), nats.Timeout(patience))...)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.NewWithAPIPrefix(nc, protocol.JetStreamPrefix(user.Key()))
	if err != nil {
		t.Fatal(err)
	}
	var consumer jetstream.Consumer
	cluster.WaitReady(t, patience, "a consumer", func() (err error) {
		consumer, err = js.CreateOrUpdateConsumer(t.Context(), protocol.RoomStream("kept"), jetstream.ConsumerConfig{Durable: "outside"})
		return err
	})
	message, err := consumer.Next()
	if err != nil || string(message.Data()) != "for later" {
		t.Fatalf("the consumer gets %v: %v", message, err)
	}
	if err := message.DoubleAck(timeout(t)); err != nil {
		t.Error(err)
	}
}
