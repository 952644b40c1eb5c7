package programs

import (
	"crypto/rand"
	"encoding/json"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

const notifyOfUploads = `<NotificationConfiguration><QueueConfiguration>
<Queue>arn:minio:sqs::SHOP:nats</Queue><Event>s3:ObjectCreated:*</Event>
</QueueConfiguration></NotificationConfiguration>`

// MinIO, which has no setting for an nkey, stores the event of an upload in a stream.
func TestMinIO(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	minio := program{t: t, path: external.Find(t, "minio", "")}
	curl := program{t: t, path: external.Find(t, "curl", "curl")}
	a := startAccount(t)
	stream, err := a.jetStream().CreateStream(t.Context(), jetstream.StreamConfig{Name: "UPLOADS", Subjects: []string{"uploads"}, Replicas: 3})
	a.must(err)
	events, err := stream.OrderedConsumer(t.Context(), jetstream.OrderedConsumerConfig{})
	a.must(err)

	address := cluster.Loopback(cluster.ReservePorts(t))
	password := rand.Text()
	server := minio.with(
		"MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off",
		"MINIO_ROOT_USER=tester", "MINIO_ROOT_PASSWORD="+password,
		"MINIO_NOTIFY_NATS_ENABLE_SHOP=on",
		"MINIO_NOTIFY_NATS_ADDRESS_SHOP="+strings.TrimPrefix(a.NATSURL(1), "tls://"),
		"MINIO_NOTIFY_NATS_TLS_SHOP=on",
		"MINIO_NOTIFY_NATS_CERT_AUTHORITY_SHOP="+a.CA(),
		"MINIO_NOTIFY_NATS_TOKEN_SHOP="+a.token,
		"MINIO_NOTIFY_NATS_SUBJECT_SHOP=uploads",
		"MINIO_NOTIFY_NATS_JETSTREAM_SHOP=on",
	).start("server", "--address", address, t.TempDir())
	server.waitForOutput("API: http://" + address)

	curl.args = []string{
		"--silent", "--show-error", "--fail-with-body", "--retry", "10", "--request", "PUT", "--user", "tester:" + password,
		"--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD",
	}
	bucket := "http://" + address + "/photos"
	curl.run(bucket)
	curl.run(bucket+"?notification=", "--data", notifyOfUploads)
	curl.run(bucket+"/cat.jpg", "--data", "no real cat")

	message, err := events.Next(jetstream.FetchMaxWait(waitTimeout))
	if err != nil {
		t.Fatalf("no event: %v\n%s", err, server.output())
	}
	type event struct{ EventName, Key string }
	var got event
	a.must(json.Unmarshal(message.Data(), &got))
	if want := (event{"s3:ObjectCreated:Put", "photos/cat.jpg"}); got != want {
		t.Errorf("the stream has the event %+v, want %+v", got, want)
	}
	a.checkNoAlertsThroughRestarts()
}
