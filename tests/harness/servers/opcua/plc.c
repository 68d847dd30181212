// A PLC on open62541: plc DIRECTORY PORT CONTROL_PORT. It listens on loopback. `deploy/open62541.sh` builds it.
//
// Its variables are Tags/N0, Tags/N1… As in open62541's tutorial, the server chooses their ids, which are in namespace 0.
// A connection to the control port sends one command, and receives the number of monitored items and of sessions.

#include <arpa/inet.h>
#include <open62541/plugin/accesscontrol_default.h>
#include <open62541/server.h>
#include <open62541/server_config_default.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

constexpr int TAGS_MAX = 4096;

static UA_Server *server;
static UA_NodeId folder;
static UA_NodeId tags[TAGS_MAX];
static int tag_count;
static int monitored_items;

static void check(UA_StatusCode status, const char *action) {
	if (status != UA_STATUSCODE_GOOD) {
		fprintf(stderr, "cannot %s: %s\n", action, UA_StatusCode_name(status));
		exit(1);
	}
}

static UA_ByteString read_file(const char *path) {
	static UA_Byte buffer[16384];
	FILE *file = fopen(path, "rb");
	check(file ? UA_STATUSCODE_GOOD : UA_STATUSCODE_BADNOTFOUND, "open a file");
	UA_ByteString read = {fread(buffer, 1, sizeof buffer, file), buffer};
	fclose(file);

	UA_ByteString copy;
	check(UA_ByteString_copy(&read, &copy), "copy a file");
	return copy;
}

static UA_UInt32 read_setting(const char *name) {
	const char *value = getenv(name);
	return value ? (UA_UInt32)atoi(value) : 0;
}

static void count_item(UA_Server *, const UA_NodeId *, void *, const UA_NodeId *, void *, UA_UInt32, UA_Boolean is_removed) {
	monitored_items += is_removed ? -1 : 1;
}

static void configure(UA_ServerConfig *config, int port) {
	if (read_setting("SECURE_ONLY")) {
		UA_ByteString certificate = read_file("server.der");
		UA_ByteString key = read_file("key.der");
		check(UA_ServerConfig_setDefaultWithSecureSecurityPolicies(config, port, &certificate, &key, nullptr, 0, nullptr, 0,
		                                                           nullptr, 0),
		      "configure security");
		check(UA_AccessControl_default(config, true, nullptr, 0, nullptr), "allow anonymous users");
	} else {
		check(UA_ServerConfig_setMinimal(config, port, nullptr), "configure");
	}

	char url[64];
	snprintf(url, sizeof url, "opc.tcp://127.0.0.1:%d", port);
	config->serverUrls[0] = UA_STRING_ALLOC(url);
	config->serverUrlsSize = 1;
	config->applicationDescription.applicationUri = UA_STRING_ALLOC("urn:localhost:open62541");

	config->samplingIntervalLimits.min = 0;
	config->queueSizeLimits.max = read_setting("QUEUE_MAX") ?: 10000;
	config->maxMonitoredItems = read_setting("ITEMS_MAX");
	config->maxMonitoredItemsPerSubscription = read_setting("ITEMS_PER_SUBSCRIPTION_MAX");
	config->monitoredItemRegisterCallback = count_item;
	// One chunk of the smallest size, in both directions.
	if (read_setting("SMALL_MESSAGES")) {
		config->tcpBufSize = config->tcpMaxMsgSize = 8192;
		config->tcpMaxChunks = 1;
		config->maxNotificationsPerPublish = 100;
	}
}

static void add_tags(int count) {
	for (; tag_count < count && tag_count < TAGS_MAX; tag_count++) {
		char name[16];
		snprintf(name, sizeof name, "N%d", tag_count);
		UA_VariableAttributes attributes = UA_VariableAttributes_default;
		check(UA_Server_addVariableNode(server, UA_NODEID_NULL, folder, UA_NS0ID(ORGANIZES), UA_QUALIFIEDNAME(1, name),
		                                UA_NS0ID(BASEDATAVARIABLETYPE), attributes, nullptr, &tags[tag_count]),
		      "add a variable");
	}
}

static void write_tags(void *value, int type) {
	UA_Variant variant;
	UA_Variant_setScalar(&variant, value, &UA_TYPES[type]);
	for (int tag = 0; tag < tag_count; tag++) {
		check(UA_Server_writeValue(server, tags[tag], variant), "write a value");
	}
}

static void run_command(const char *command) {
	int first, end;
	if (sscanf(command, "write %d %d", &first, &end) == 2) {
		for (UA_Int32 value = first; value < end; value++) write_tags(&value, UA_TYPES_INT32);
	} else if (strcmp(command, "write text") == 0) {
		write_tags(&(UA_String)UA_STRING_STATIC("no number"), UA_TYPES_STRING);
	} else if (sscanf(command, "tags %d", &end) == 1) {
		add_tags(end);
	} else if (sscanf(command, "allow %d", &end) == 1) {
		UA_Server_getConfig(server)->maxMonitoredItems = end;
	}
}

static void serve_control(UA_Server *, void *listener) {
	int client = accept(*(int *)listener, nullptr, nullptr);
	if (client < 0) return;

	char command[64] = {};
	if (recv(client, command, sizeof command - 1, MSG_WAITALL) >= 0) run_command(command);
	dprintf(client, "{\"items\": %d, \"sessions\": %zu}", monitored_items, UA_Server_getStatistics(server).ss.currentSessionCount);
	close(client);
}

int main(int count, char **arguments) {
	if (count < 4 || chdir(arguments[1]) != 0) return 2;

	static UA_ServerConfig config;
	configure(&config, atoi(arguments[2]));
	server = UA_Server_newWithConfig(&config);
	check(UA_Server_addObjectNode(server, UA_NODEID_NULL, UA_NS0ID(OBJECTSFOLDER), UA_NS0ID(ORGANIZES), UA_QUALIFIEDNAME(1, "Tags"),
	                              UA_NS0ID(FOLDERTYPE), UA_ObjectAttributes_default, nullptr, &folder),
	      "add a folder");
	add_tags(1);

	int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
	struct sockaddr_in address = {
	    .sin_family = AF_INET, .sin_port = htons(atoi(arguments[3])), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 || listen(listener, 16) != 0) {
		perror("cannot listen");
		return 1;
	}

	check(UA_Server_addRepeatedCallback(server, serve_control, &listener, 10, nullptr), "add a callback");
	check(UA_Server_run_startup(server), "start");
	puts("ready");
	fflush(stdout);
	for (;;) UA_Server_run_iterate(server, true);
}
