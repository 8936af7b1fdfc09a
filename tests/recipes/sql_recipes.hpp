#pragma once

// The tables of the recipes whose SQL the pages show, for all three databases. As in a real
// service, the tables have other rows, and further columns in another order than the examples'.
//
// The column `owner` has no default. That keeps an example's INSERT OR IGNORE from restoring a row
// that a test has deleted.

#include <fstream>
#include <stdexcept>
#include <string>

#include "recipes.hpp"

namespace redis_lock_test {

inline const std::string account_table =
    "CREATE TABLE account(owner INTEGER NOT NULL, version BIGINT DEFAULT 0, fence BIGINT DEFAULT 0,"
    " charged INTEGER DEFAULT 0, last BIGINT DEFAULT 0, balance BIGINT, id BIGINT PRIMARY KEY);"
    "INSERT INTO account(owner, id, balance)"
    " VALUES (7, 1, 100), (7, 2, 100), (7, 3, 100), (7, 8, 5000), (7, 9, 5000);";
inline const std::string other_accounts = "SELECT * FROM account WHERE id > 3 ORDER BY id;";
inline const std::string balances = "SELECT balance FROM account WHERE id <= 3 ORDER BY id;";

/// Returns the billing of night 5 on all hosts.
inline Recipe billing(const std::string& key_of_charges = ", PRIMARY KEY(account, night)") {
  Recipe recipe{"billing",
                account_table + "CREATE TABLE charge(night INTEGER, account BIGINT" +
                    key_of_charges +
                    ");"
                    "INSERT INTO charge(account, night) VALUES (8, 5), (1, 2);"
                    "CREATE TABLE payment(amount BIGINT, \"key\" VARCHAR(200) PRIMARY KEY);",
                balances + "SELECT count(*) FROM charge; SELECT sum(amount) FROM payment",
                "90;90;100;4;20;",
                {"5", "5"}};
  recipe.is_restarted = false;
  recipe.other_rows = other_accounts + "SELECT * FROM charge WHERE account = 8";
  return recipe;
}

/// `way` is the source of the tokens: lock, once or count.
inline Recipe fencing(const std::string& way) {
  Recipe recipe{
      "fencing",
      account_table +
          "CREATE TABLE transfer(owner INTEGER NOT NULL, booked INTEGER DEFAULT 0, amount BIGINT,"
          " account BIGINT, id BIGINT PRIMARY KEY);"
          "INSERT INTO transfer(owner, id, account, amount)"
          " VALUES (7, 1, 1, 30), (7, 2, 1, -20), (7, 8, 8, 400);"
          "CREATE TABLE record(transfer BIGINT, amount BIGINT);",
      "SELECT transfer, amount FROM record WHERE transfer <= 2 ORDER BY transfer;"
      "SELECT balance - (SELECT sum(amount) FROM transfer WHERE booked = 1) FROM account"
      " WHERE id = 1",
      "1 30;2 -20;100;",
      {way, way}};
  recipe.survives_failover = true;
  recipe.trigger = {"account",
                    "INSERT INTO record SELECT new.last, new.balance - old.balance"
                    " WHERE new.balance <> old.balance"};
  recipe.other_rows = other_accounts + "SELECT * FROM transfer WHERE id = 8";
  // Another account has the first token that the database counts.
  recipe.schema += "UPDATE account SET fence = 1 WHERE id = 9;";
  recipe.new_work = "INSERT INTO transfer(owner, id, account, amount) VALUES (7, 3, 1, 1000)";
  return recipe;
}

inline Recipe transfers() {
  Recipe recipe{
      "transfer",
      account_table +
          "CREATE TABLE transfer(owner INTEGER NOT NULL, booked INTEGER DEFAULT 0, amount BIGINT,"
          " target BIGINT, source BIGINT, id BIGINT PRIMARY KEY);"
          "INSERT INTO transfer(owner, id, source, target, amount)"
          " VALUES (7, 1, 1, 2, 30), (7, 2, 3, 2, 20), (7, 8, 8, 9, 400);",
      balances,
      "70;150;80;",
      {"1", "2"}};
  recipe.survives_failover = true;
  recipe.other_rows = other_accounts + "SELECT * FROM transfer WHERE id = 8";
  return recipe;
}

inline Recipe invoices(const std::string& constraint_of_number = "UNIQUE") {
  Recipe recipe{
      "invoice",
      "CREATE TABLE invoice(sale BIGINT UNIQUE, number BIGINT " + constraint_of_number +
          ");"
          "INSERT INTO invoice(number, sale) VALUES (1, 99);",
      "SELECT number FROM invoice ORDER BY number; SELECT sale FROM invoice ORDER BY sale",
      "1;2;3;71;72;99;",
      {"71", "72"}};
  recipe.other_rows = "SELECT * FROM invoice WHERE sale = 99";
  return recipe;
}

inline Recipe prices() {
  Recipe recipe{
      "dogpile",
      "CREATE TABLE article(owner INTEGER NOT NULL, version BIGINT DEFAULT 0, price BIGINT,"
      " id BIGINT PRIMARY KEY);"
      "INSERT INTO article(owner, id, price) VALUES (7, 0, 101), (7, 1, 100), (7, 2, 100);"
      "CREATE TABLE quote(time TEXT, told BIGINT);",
      "SELECT DISTINCT told FROM quote WHERE time = 'after'", "101;"};
  recipe.other_rows = "SELECT * FROM article WHERE id <> 1 ORDER BY id";
  return recipe;
}

inline Recipe scheduler() {
  Recipe recipe{
      "leader",
      "CREATE TABLE job(worker TEXT, id BIGINT PRIMARY KEY);"
      "INSERT INTO job(id, worker) VALUES (1, NULL), (2, NULL), (3, NULL), (8, 'worker-8');"
      "CREATE TABLE record(job BIGINT, worker TEXT);",
      "SELECT job, worker FROM record ORDER BY job", "1 worker-1;2 worker-2;3 worker-1;"};
  recipe.trigger = {"job", "INSERT INTO record VALUES (new.id, new.worker)"};
  recipe.other_rows = "SELECT * FROM job WHERE id = 8";
  return recipe;
}

/// Returns the first statement between backticks on a page that has this beginning.
inline std::string statement_on(const std::string& page, const std::string& beginning) {
  std::ifstream file{PROJECT_FOLDER + page};
  for (std::string text; std::getline(file, text, '`');)
    if (text.starts_with(beginning)) return text;
  throw std::runtime_error(page + " has no statement " + beginning);
}

/// Returns `text` with `value` in place of each `placeholder`.
inline std::string filled_in(std::string text, const std::string& placeholder,
                             const std::string& value) {
  for (auto at = text.find(placeholder); at != text.npos;
       at = text.find(placeholder, at + value.size()))
    text.replace(at, placeholder.size(), value);
  return text;
}

}  // namespace redis_lock_test
