// The program of ../../echo with nats.c.
#include <nats/nats.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_SERVERS = 3 };

static void must(natsStatus status) {
  if (status != NATS_OK) {
    fprintf(stderr, "closed: %s\n", natsStatus_GetText(status));
    _exit(1);
  }
}

static void on_request(natsConnection *nc, natsSubscription *, natsMsg *request, void *) {
  natsConnection_Publish(nc, natsMsg_GetReply(request), natsMsg_GetData(request), natsMsg_GetDataLength(request));
  natsMsg_Destroy(request);
}

static void on_reconnect(natsConnection *, void *) { fputs("reconnected\n", stderr); }

static void on_close(natsConnection *nc, void *) {
  const char *reason = "";
  natsConnection_GetLastError(nc, &reason);
  fprintf(stderr, "closed: %s\n", reason);
  _exit(1);
}

static void set_servers(natsOptions *options) {
  const char *servers[MAX_SERVERS];
  int count = 0;
  for (char *url = strtok(getenv("NATS_URL"), ","); url && count < MAX_SERVERS; url = strtok(NULL, ",")) {
    servers[count++] = url;
  }
  must(natsOptions_SetServers(options, servers, count));
}

static void set_credential(natsOptions *options) {
  if (getenv("NATS_PASSWORD")) {
    must(natsOptions_SetUserInfo(options, "app", getenv("NATS_PASSWORD")));
  }
  if (getenv("NATS_NKEY")) {
    must(natsOptions_SetNKeyFromSeed(options, getenv("NATS_NKEY_PUBLIC"), getenv("NATS_NKEY")));
  }
  if (getenv("NATS_CREDS")) {
    must(natsOptions_SetUserCredentialsFromFiles(options, getenv("NATS_CREDS"), NULL));
  }
}

int main(int, char **argv) {
  natsOptions *options;
  must(natsOptions_Create(&options));
  set_servers(options);
  set_credential(options);
  if (getenv("NATS_CA") != NULL) {
    must(natsOptions_SetSecure(options, true));
    must(natsOptions_LoadCATrustedCertificates(options, getenv("NATS_CA")));
  }
  must(natsOptions_SetMaxReconnect(options, -1));
  if (getenv("NATS_PERSIST") != NULL) {
    must(natsOptions_SetPingInterval(options, 5000));
    must(natsOptions_SetWriteDeadline(options, 5000));
  }
  must(natsOptions_SetReconnectedCB(options, on_reconnect, NULL));
  must(natsOptions_SetClosedCB(options, on_close, NULL));

  natsConnection *nc;
  natsSubscription *subscription;
  must(natsConnection_Connect(&nc, options));
  must(natsConnection_Subscribe(&subscription, nc, argv[1], on_request, NULL));
  for (;;) {
    pause();
  }
}
