// Bad input gets a typed error, and changes nothing.

import quorate.Change
import quorate.Config
import quorate.QuorateException
import quorate.QuorateNode
import quorate.Store
import java.io.File

suspend fun Fixture.badInput() {
    badConfigs()
    val phone = open()
    fails<QuorateException.InUse> { open(Config("$home/./phone")) }
    fails<QuorateException.NotMember>("join") { phone.sync() }
    badTickets(phone)

    val store = phone.mainStore()
    store.put("kept", "safe")
    store.increment("count", Long.MAX_VALUE)
    val entries = store.status().entries
    badWrites(store)
    badReads(store)
    fails<QuorateException.InvalidArgument>("store name") { phone.createStore("../Up") }
    fails<QuorateException.InvalidArgument>("store name") { phone.store("") }
    fails<QuorateException.NotFound> { phone.store("absent") }
    fails<QuorateException.InvalidArgument>("timeout") { phone.sync(0u) }
    equal(entries, store.status().entries)
    equal("safe", store.text("kept"))

    phone.shutdown()
    phone.shutdown()
    phone.resume()
    fails<QuorateException.Closed> { store.get("kept") }
    fails<QuorateException.Closed> { store.put("kept", "late") }
    fails<QuorateException.Closed> { store.watch() }
    fails<QuorateException.Closed> { phone.suspend() }
}

private suspend fun Fixture.badConfigs() {
    for (path in listOf("", "relative", "/nul\u0000")) fails<QuorateException.InvalidArgument> { open(Config(path)) }
    fails<QuorateException.InvalidArgument>("idle") { open(config().copy(idleTimeoutMs = 0u)) }
    fails<QuorateException.InvalidArgument>("host:port") { open(config().copy(peers = listOf("no port"))) }
    fails<QuorateException.Storage> { open(Config("$home/server.log/below")) }
    fails<QuorateException.InUse> { open(config("server")) }

    open(config("damaged")).shutdown()
    File(home, "damaged/identity.key").writeText("short")
    fails<QuorateException.Storage>("identity.key") { open(config("damaged")) }

    val deleted = open(config("deleted"))
    deleted.suspend()
    File(home, "deleted").deleteRecursively()
    fails<QuorateException.Storage>("deleted") { deleted.mainStore().put("key", "value") }
}

private suspend fun Fixture.badTickets(phone: QuorateNode) {
    val ticket = invite(phone.id())
    val used = open(config("used"))
    used.mainStore().put("own", "data")
    for (bad in listOf("", "nonsense", ticket.dropLast(9), invite(used.id()))) {
        fails<QuorateException.InvalidTicket> { phone.join(bad) }
    }
    fails<QuorateException.AlreadyExists> { used.join(invite(used.id())) }
    equal("data", used.mainStore().text("own"))

    proxy.isDown = true
    fails<QuorateException.Unavailable>(proxy.address) { phone.join(ticket, 700u) }
    fails<QuorateException.NotMember> { phone.mainStore().put("early", "write") }
    proxy.isDown = false
    phone.join(ticket)
    phone.join(ticket)
}

private suspend fun Fixture.badWrites(store: Store) {
    for (key in listOf("", "k".repeat(1025), ".quorate/stores/x")) {
        fails<QuorateException.InvalidArgument> { store.put(key, "value") }
    }
    fails<QuorateException.InvalidArgument> { store.increment("count") }
    fails<QuorateException.InvalidArgument> { store.addMember("set", "m".repeat(5000)) }
    fails<QuorateException.InvalidArgument> { store.write((1..5000).map { Change.Increment("n$it", 1) }) }
    fails<QuorateException.WrongType> { store.increment("kept") }
    fails<QuorateException.KeyNotFound> { store.write(listOf(Change.Delete("kept"), Change.Delete("absent"))) }
    fails<QuorateException.NotFound> { store.putFile("kept", "$home/absent") }
    fails<QuorateException.Storage> { store.putFile("kept", home.path) }
}

private suspend fun Fixture.badReads(store: Store) {
    fails<QuorateException.WrongType> { store.getBytes("count") }
    fails<QuorateException.NotFound> { store.getFile("kept", "$home/absent/file") }
    fails<QuorateException.InvalidArgument>("limit") { store.list(limit = 0u) }
    fails<QuorateException.InvalidArgument>("cursor") { store.list("a", "b".toByteArray()) }
    fails<QuorateException.InvalidArgument>("bookmark") { store.watch(bookmark = "no bookmark") }
    equal(0, store.getRange("kept", ULong.MAX_VALUE, ULong.MAX_VALUE)?.size)
}
