# An application with several tenants, in Active Record. Usage: active_record_app.rb URL setup|operate
#
# "operate" prints a line of JSON for each operation. No result has an id, because shards draw other ones.
require "active_record"
require "json"
require "stringio"

ActiveRecord::Base.establish_connection(ARGV[0])
ActiveRecord::Migration.verbose = false

class Tier < ActiveRecord::Base; end

class Shop < ActiveRecord::Base
  has_many :orders, dependent: :destroy
  has_many :items, through: :orders
end

class Order < ActiveRecord::Base
  belongs_to :shop
  belongs_to :tier
  has_many :items, dependent: :destroy
  has_many :remarks
  accepts_nested_attributes_for :items
end

class Item < ActiveRecord::Base
  belongs_to :shop
  belongs_to :order, counter_cache: true, touch: true
end

class Remark < ActiveRecord::Base; end
class Coupon < ActiveRecord::Base; end

def migrate(&changes)
  ActiveRecord::Base.transaction { ActiveRecord::Base.connection.instance_eval(&changes) }
  ActiveRecord::Base.descendants.each(&:reset_column_information)
end

if ARGV[1] == "setup"
  migrate do
    create_table(:tiers) { |t| t.string :name }
    create_table(:shops) { |t| t.string :name, index: { unique: true } }
    create_table :orders do |t|
      t.references :shop, null: false, foreign_key: true
      t.references :tier, foreign_key: true
      t.string :number, index: { unique: true }
      t.integer :items_count, :lock_version, :total, null: false, default: 0
      t.datetime :updated_at
    end
    create_table :items do |t|
      t.references :shop, null: false, foreign_key: true
      t.references :order, null: false, foreign_key: { on_delete: :cascade }
      t.string :name
      t.index %i[order_id name], unique: true
    end
  end
  tier = Tier.create!(name: "gold")
  6.times do |n|
    shop = Shop.create!(name: "shop#{n}")
    %w[a b].each do |letter|
      items = %w[nail bolt].map { |name| { shop: shop, name: name } }
      shop.orders.create!(number: "#{letter}#{n}", tier: tier, total: n, items_attributes: items)
    end
  end
  exit
end

def outcome
  yield
rescue StandardError => e
  result = e.cause.respond_to?(:result) && e.cause.result
  return { error: e.class.name, message: e.message } unless result

  { error: result.error_field(PG::PG_DIAG_SQLSTATE), constraint: result.error_field(PG::PG_DIAG_CONSTRAINT_NAME),
    message: result.error_field(PG::PG_DIAG_MESSAGE_PRIMARY) }
end

def once(name, &work)
  puts JSON.generate(name: name, result: outcome(&work))
end

def first_orders
  Order.where("number like 'a%'").order(:number).to_a
end

def for_each_tenant(name)
  once(name) { first_orders.map { |order| outcome { yield order } } }
end

for_each_tenant(:find) { |order| [Order.find(order.id).number, Order.find_by(number: order.number).total, Order.exists?(order.id)] }
for_each_tenant(:associations) { |order| [order.shop.name, order.items.map(&:name).sort, order.items.count, order.shop.items.count] }
for_each_tenant(:update) { |order| [order.update!(total: 20), order.increment!(:total).reload.total] }
for_each_tenant(:with_lock) { |order| order.with_lock { order.update!(total: order.total + 1) && order.total } }
for_each_tenant(:lock_by_unique_index) { |order| Order.transaction { Order.lock.find_by!(number: order.number).total } }
for_each_tenant(:lock_with_join) { |order| Order.transaction { Order.joins(:tier).lock.find(order.id).number } }
for_each_tenant(:counter_cache_and_touch) { |order| order.items.create!(shop: order.shop, name: "nut") && order.reload.items_count }
for_each_tenant(:find_or_create_by) { |order| Array.new(2) { order.items.find_or_create_by!(shop: order.shop, name: "pin").previously_new_record? } }
for_each_tenant(:create_or_find_by) { |order| order.items.create_or_find_by!(shop: order.shop, name: "pin").previously_new_record? }
for_each_tenant(:upsert) { |order| Order.upsert({ id: order.id, shop_id: order.shop_id, total: 70 }) && order.reload.total }

for_each_tenant(:upsert_by_unique_index) do |order|
  Order.upsert({ number: order.number, shop_id: order.shop_id, total: 71 }, unique_by: :number) && order.reload.total
end

for_each_tenant(:insert_all) { |order| Order.insert_all(["b0", "b1", "c#{order.number}"].map { |number| { number: number, shop_id: order.shop_id } }).length }
for_each_tenant(:fails_for_taken_value) { |order| order.shop.orders.create!(number: "b1") }
for_each_tenant(:fails_for_missing_parent) { |order| Item.insert!({ shop_id: order.shop_id, order_id: -1 }) }

for_each_tenant(:fails_for_stale_object) do |order|
  Order.find(order.id).update!(total: 5)
  order.update!(total: 6)
end

%i[repeatable_read serializable].each do |level|
  for_each_tenant(level) { |order| Order.transaction(isolation: level) { Order.find(order.id).then { |found| found.update!(total: found.total + 1) } } }
end

once(:group_by_id) { Order.left_joins(:items).group(:id).select("orders.*, count(items.id) as n").order(:number).map { |each| [each.number, each.n] } }
once(:eager_load) { Order.eager_load(:items, :shop).order(:number).limit(5).map { |each| [each.shop.name, each.items.map(&:name).sort] } }
once(:preload) { Shop.preload(orders: :items).order(:name).map { |shop| shop.orders.sum { |each| each.items.size } } }
once(:find_each) { Item.find_each(batch_size: 7).map(&:name).sort }
once(:missing) { Order.where.missing(:items).pluck(:number).sort }
once(:update_all_with_join) { Item.joins(:order).where(orders: { total: 0..2 }, name: "nail").update_all(name: "tack") }
for_each_tenant(:destroy) { |order| Order.find_by!(number: order.number.sub("a", "b")).destroy!.items.size }

once(:add_reference) do
  migrate { add_reference :orders, :replaces, foreign_key: { to_table: :orders, on_delete: :nullify, validate: false } }
  migrate { validate_foreign_key :orders, column: :replaces_id }
  first_orders.map do |order|
    other = Order.find_by!(number: "c#{order.number}")
    [order.update!(replaces_id: other.id), other.delete && order.reload.replaces_id]
  end
end

once(:add_model) do
  migrate do
    create_table(:remarks) { |t| t.references(:order, null: false, foreign_key: { on_delete: :cascade }) && t.string(:body) }
  end
  first_orders.map { |order| order.remarks.create!(body: order.number).reload.body }
end

once(:add_join_table) do
  migrate do
    create_table(:coupons) { |t| t.references(:shop, null: false, foreign_key: true) && t.string(:code) }
    create_join_table(:coupons, :orders, column_options: { foreign_key: true })
  end
  Order.has_and_belongs_to_many :coupons
  first_orders.map { |order| (order.coupons << Coupon.create!(shop_id: order.shop_id, code: order.number)).reload.map(&:code) }
end

once(:add_unique_index_concurrently) do
  ActiveRecord::Base.connection.add_index :coupons, :code, unique: true, algorithm: :concurrently
  first_orders.map { |order| outcome { Coupon.create!(shop_id: order.shop_id, code: "twice").code } }
end

once(:schema) { ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, StringIO.new).string.lines.grep_v(/enable_extension/) }
