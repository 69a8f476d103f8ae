// uWebSockets in one thread, with its own topics.
//
// `peer-uws PORT` sends a message on `/echo` back, and one on any other path to every client of that path. It reads
// `WRS_SSL_CERT_PATH`, `WRS_SSL_KEY_PATH` and `WRS_DEFLATE` as the relay does.

#include <cstdio>
#include <cstdlib>
#include <set>
#include <string>

#include "App.h"

struct Client {
    const std::string *topic;
};

template <bool TLS> int serve(uWS::SocketContextOptions options, int port, bool deflate) {
    uWS::TemplatedApp<TLS> app(options);
    std::set<std::string> topics;
    auto behaviour = [deflate] {
        return typename uWS::TemplatedApp<TLS>::template WebSocketBehavior<Client>{
            .compression = deflate ? uWS::SHARED_COMPRESSOR : uWS::DISABLED,
            .maxPayloadLength = 1 << 20,
            .maxBackpressure = 4 << 20,
            .closeOnBackpressureLimit = true,
        };
    };

    auto echo = behaviour();
    echo.message = [deflate](auto *socket, std::string_view text, uWS::OpCode kind) { socket->send(text, kind, deflate); };
    app.template ws<Client>("/echo", std::move(echo));

    auto publish = behaviour();
    publish.upgrade = [&topics](auto *answer, auto *request, auto *context) {
        Client client{&*topics.emplace(request->getUrl()).first};
        answer->template upgrade<Client>(std::move(client), request->getHeader("sec-websocket-key"), "",
                                         request->getHeader("sec-websocket-extensions"), context);
    };
    publish.open = [](auto *socket) { socket->subscribe(*socket->getUserData()->topic); };
    publish.message = [&app, deflate](auto *socket, std::string_view text, uWS::OpCode kind) {
        app.publish(*socket->getUserData()->topic, text, kind, deflate);
    };
    app.template ws<Client>("/*", std::move(publish));

    // The loop ends only if there is nothing to listen to.
    app.listen("127.0.0.1", port, [](auto *) {}).run();
    std::fprintf(stderr, "peer-uws: cannot listen on port %d\n", port);
    return 1;
}

int main(int count, char **words) {
    if (count != 2) {
        std::fputs("usage: peer-uws PORT\n", stderr);
        return 2;
    }
    const char *wanted = std::getenv("WRS_DEFLATE");
    bool deflate = wanted && std::string_view(wanted) == "true";
    uWS::SocketContextOptions options{.key_file_name = std::getenv("WRS_SSL_KEY_PATH"),
                                      .cert_file_name = std::getenv("WRS_SSL_CERT_PATH")};
    int port = std::atoi(words[1]);
    return options.cert_file_name ? serve<true>(options, port, deflate) : serve<false>(options, port, deflate);
}
