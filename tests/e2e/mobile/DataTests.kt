// Reading, writing and syncing each kind of data.

import quorate.Change
import quorate.QuorateException
import quorate.Value
import java.io.File
import kotlin.random.Random

suspend fun Fixture.dataTypes() {
    cli("put", "from/server", "hello")
    cli("counter", "add", "visits", "2")
    cli("set", "add", "tags", "a")
    val phone = joined()
    val store = phone.mainStore()
    equal("hello", store.text("from/server"))
    store.put("from/phone", "grüße")
    eventually("the write is pushed") { tryRun("get", "from/phone")?.decodeToString() == "grüße" }

    store.increment("visits", 5)
    store.write(listOf(Change.AddMember("tags", "b"), Change.AddMember("tags", "c"), Change.Put("empty", ByteArray(0))))
    check(store.removeMember("tags", "a") && !store.removeMember("tags", "a"))
    check(store.delete("from/server") && !store.delete("from/server"))
    equal(listOf(cli("id")), phone.syncFully().stores.single().peers)
    check(!phone.status().syncNeeded && phone.status().joined)
    equal(Value.Counter(7), store.get("visits")?.value)
    equal(Value.Members(listOf("b", "c")), store.get("tags")?.value)
    equal("", store.text("empty"))
    equal(listOf("7", "b\nc"), listOf(cli("get", "visits"), cli("get", "tags")))
    equal(null, tryRun("get", "from/server"))

    phone.shutdown()
    val reopened = open(config().copy(startSuspended = true))
    equal(phone.id(), reopened.id())
    equal("grüße", reopened.mainStore().text("from/phone"))
}

suspend fun Fixture.paging() {
    val store = open().mainStore()
    val keys = (1000 until 1700).map { "note/$it" }
    store.write((keys + "other").map { Change.Put(it, it.toByteArray()) })
    for (limit in listOf(7u, 350u, 1000u)) {
        val pages = mutableListOf(store.list("note/", limit = limit))
        while (pages.last().next != null) pages += store.list("note/", pages.last().next, limit)
        equal(keys, pages.flatMap { it.items }.map { it.key })
        check(pages.all { it.items.size in 1..limit.toInt() })
    }
}

suspend fun Fixture.conflicts() {
    val phone = joined()
    val store = phone.mainStore()
    phone.suspend()
    store.put("title", "phone")
    cli("put", "title", "server")
    phone.resume()
    phone.syncFully()
    equal(listOf("title"), store.conflicts().map { it.key })
    val versions = store.versions("title").map { (it.value as Value.Bytes).data.decodeToString() }
    equal(setOf("phone", "server"), versions.toSet())
    equal(cli("get", "title"), versions.first())
    store.put("title", "merged")
    equal(0uL, store.status().conflicts)
}

suspend fun Fixture.blobs() {
    val (photo, film) = listOf(Random.nextBytes(700_000), Random.nextBytes(3_000_000))
    val phone = joined(config().copy(blobPrefetchBytes = 0u, networkTimeoutMs = 3000u, idleTimeoutMs = 1500u))
    val store = phone.mainStore()
    phone.suspend()
    store.put("photo", photo)
    store.putFile("film", File(home, "film").apply { writeBytes(film) }.path)
    equal(Value.Blob(3_000_000u), store.get("film")?.value)
    check(photo.contentEquals(store.getBytes("photo")))

    // A background task syncs and suspends at once. The server must have the blobs by then.
    phone.resume()
    phone.syncFully()
    phone.suspend()
    check(photo.contentEquals(tryRun("get", "photo")) && film.contentEquals(tryRun("get", "film")))

    val remote = Random.nextBytes(2_000_000)
    cli("put", "remote", "-", input = remote)
    phone.resume()
    phone.syncFully()
    check(remote.copyOfRange(1_999_990, 2_000_000).contentEquals(store.getRange("remote", 1_999_990u, 99u)))
    val target = File(home, "download").apply { writeText("old") }
    phone.suspend()
    fails<QuorateException.Suspended> { store.getFile("remote", target.path) }
    proxy.isDown = true
    phone.resume()
    fails<QuorateException.Unavailable> { store.getFile("remote", target.path) }
    equal("old", target.readText())
    proxy.isDown = false
    phone.networkChanged()
    check(store.getFile("remote", target.path) && remote.contentEquals(target.readBytes()))
    check(home.list()!!.none { "partial" in it } && !store.getFile("absent", target.path))

    // This upload outlasts the background sync and the idle timeout.
    proxy.delayMs = 40
    val slow = Random.nextBytes(3_000_000)
    store.put("slow", slow)
    waitUntilStopped(phone)
    check(slow.contentEquals(tryRun("get", "slow")))
}

suspend fun Fixture.secondaryStores() {
    cli("store", "create", "orders")
    cli("--store", "orders", "put", "1", "open")
    val phone = joined()
    val orders = phone.store("orders")
    equal("open", orders.text("1"))
    val notes = phone.createStore("notes")
    notes.put("a", "online")
    fails<QuorateException.AlreadyExists> { phone.createStore("notes") }
    equal(listOf("notes", "orders"), phone.storeNames())
    equal(emptyList(), phone.mainStore().list().items)

    phone.suspend()
    val before = proxy.accepted.get()
    orders.put("1", "paid")
    notes.put("b", "offline")
    equal(before, proxy.accepted.get())
    phone.resume()
    equal(listOf("main", "notes", "orders"), phone.syncFully().stores.map { it.name })
    equal("paid", cli("--store", "orders", "get", "1"))
    equal(listOf("online", "offline"), listOf("a", "b").map { cli("--store", "notes", "get", it) })

    cli("store", "archive", "orders")
    phone.syncFully()
    fails<QuorateException.NotFound> { orders.put("2", "late") }
}

suspend fun Fixture.encryption() {
    cli("store", "seal")
    cli("put", "secret", "from the server")
    val phone = joined()
    val store = phone.mainStore()
    equal("from the server", store.text("secret"))
    check(store.status().encrypted)

    val diary = phone.createStore("diary")
    phone.suspend()
    diary.encrypt()
    val scan = Random.nextBytes(400_000)
    diary.put("entry", "plaintext marker")
    diary.put("scan", scan)
    phone.resume()
    phone.syncFully()
    eventually("the server has the key") { tryRun("--store", "diary", "get", "entry") != null }
    equal("plaintext marker", cli("--store", "diary", "get", "entry"))
    check(scan.contentEquals(tryRun("--store", "diary", "get", "scan")))
    val files = File(home, "phone").walk().filter { it.isFile }
    check(files.none { "plaintext marker" in it.readText(Charsets.ISO_8859_1) })
}
