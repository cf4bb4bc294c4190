// sql EXTENSION URI STATEMENTS: runs SQL on a thread with musl's default stack size.

#include <pthread.h>
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>

enum { STACK_BYTES = 128 << 10 };

static void check(int result, const char *message) {
    if (result != SQLITE_OK) {
        fprintf(stderr, "sql: %s\n", message ? message : sqlite3_errstr(result));
        exit(1);
    }
}

static void *run(void *argument) {
    char **words = argument;
    char *message = NULL;
    sqlite3 *loader, *db;
    check(sqlite3_open(":memory:", &loader), NULL);
    sqlite3_enable_load_extension(loader, 1);
    int result = sqlite3_load_extension(loader, words[1], NULL, &message);
    check(result, message);
    check(sqlite3_open_v2(words[2], &db, SQLITE_OPEN_READWRITE | SQLITE_OPEN_URI, NULL), NULL);
    result = sqlite3_exec(db, words[3], NULL, NULL, &message);
    check(result, message);
    check(sqlite3_close(db), NULL);
    return NULL;
}

int main(int count, char **words) {
    pthread_attr_t attributes;
    pthread_t thread;
    return count != 4 || pthread_attr_init(&attributes) || pthread_attr_setstacksize(&attributes, STACK_BYTES) ||
           pthread_create(&thread, &attributes, run, words) || pthread_join(thread, NULL);
}
